package dial_test

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
)

// raftnode and raftgroups get their warning from the TCP transport.
func TestTCPTransportWarnsOfLoopback(t *testing.T) {
	var log strings.Builder
	advertised := dial.Listed{HostPort: "localhost:1", Servers: []string{"192.0.2.2:1"}}
	trans, err := raft.NewTCPTransportWithLogger("localhost:0", advertised, 1, 0, hclog.New(&hclog.LoggerOptions{Output: &log}))
	if err != nil {
		t.Fatal(err)
	}
	if err := trans.Close(); err != nil || !strings.Contains(log.String(), "resolves to a loopback address") {
		t.Errorf("the log is %q, and the error %v", &log, err)
	}
}
