package dial

import (
	"net"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestWarnOfLoopback(t *testing.T) {
	own, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		about, listen, bound string
		advertised           net.Addr
		want                 bool
	}{
		{"a peer elsewhere", "one:1", "127.0.0.1:1", Listed{"one:1", []string{"localhost:2", "192.0.2.2:1"}}, true},
		{"all peers here", "one:1", "127.0.1.1:1", Listed{"one:1", []string{"localhost:2", "127.0.1.1:3"}}, false},
		{"Debian's entry", "one:1", "127.0.1.1:1", HostPort("one:1"), true},
		{"Debian's entry, without a list", "one:1", "127.0.1.1:1", Listed{HostPort: "one:1"}, true},
		{"Debian's entry, advertised as resolved", "one:1", "127.0.1.1:1", HostPort("127.0.1.1:1"), true},
		{"the machine's name", own + ":1", "[::1]:1", HostPort(own + ":1"), !strings.HasPrefix(own, "localhost")},
		{"an alias", "an-alias:1", "127.0.0.1:1", HostPort("an-alias:1"), false},
		{"localhost", "localhost:1", "127.0.0.1:1", HostPort("localhost:1"), false},
		{"a bare address", "127.0.1.1:1", "127.0.1.1:1", HostPort("127.0.1.1:1"), false},
		{"all interfaces", ":1", "[::]:1", HostPort("one:1"), false},
		{"a name on the network", "one:1", "192.0.2.1:1", HostPort("one:1"), false},
		{"behind a proxy", "localhost:1", "127.0.0.1:1", Listed{"one:2", []string{"192.0.2.2:2"}}, false},
	} {
		var log strings.Builder
		WarnOfLoopback(hclog.New(&hclog.LoggerOptions{Output: &log}), tt.listen, HostPort(tt.bound), tt.advertised)
		if strings.Contains(log.String(), "resolves to a loopback address") != tt.want {
			t.Errorf("%s: the log is %q, want a warning: %v", tt.about, &log, tt.want)
		}
	}
}
