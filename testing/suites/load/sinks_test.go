package load

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	metrics "github.com/armon/go-metrics"
	hashicorp "github.com/hashicorp/go-metrics"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// With a sink in both go-metrics libraries, a node warns once, and so does a host of any number of
// groups. The prefix that the warning names ends it.
func TestSinksInBothLibrariesAreWarnedOf(t *testing.T) {
	node := func(logger *slog.Logger) error {
		n, err := raftnode.Open(raftnode.Config{Dir: t.TempDir(), Logger: logger}, new(rafttest.MockFSM))
		if err != nil {
			return err
		}
		return n.Shutdown(context.Background())
	}
	host := func(groups ...string) func(*slog.Logger) error {
		return func(logger *slog.Logger) error {
			h, err := raftgroups.Open(raftgroups.Config{ID: "h", Dir: t.TempDir(), Listen: "127.0.0.1:0", Logger: logger})
			if err != nil {
				return err
			}
			for _, group := range groups {
				_, failure := h.Open(group, new(rafttest.MockFSM), h.Address())
				err = errors.Join(err, failure)
			}
			return errors.Join(err, h.Close(context.Background()))
		}
	}
	defer metrics.Shutdown()
	defer hashicorp.Shutdown()
	for want, blocked := range [][]string{{"svc.raft."}, nil} {
		metrics.NewGlobal(&metrics.Config{ServiceName: "svc", FilterDefault: true, TimerGranularity: time.Millisecond}, new(metrics.BlackholeSink))
		hashicorp.NewGlobal(&hashicorp.Config{ServiceName: "svc", FilterDefault: true, TimerGranularity: time.Millisecond, BlockedPrefixes: blocked},
			new(hashicorp.BlackholeSink))
		for name, run := range map[string]func(*slog.Logger) error{"a node": node, "an empty host": host(), "a host": host("a", "b", "c")} {
			var log bytes.Buffer // the handler locks it
			if err := run(slog.New(slog.NewTextHandler(&log, nil))); err != nil {
				t.Fatal(err)
			}
			if got := strings.Count(log.String(), `BlockedPrefixes in one library" prefixes=svc.raft. `); got != want {
				t.Errorf("%s warns %d times with %q blocked, want %d:\n%s", name, got, blocked, want, &log)
			}
		}
	}
}
