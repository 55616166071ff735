package statetest

import (
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

type (
	tally    struct{ N int64 }
	count    struct{}
	overflow struct{} // The command passes its dry run, and panics once it is committed.
)

var (
	tallies = raftstate.New[tally]("tally", raftstate.Commands{"count": count{}, "overflow": overflow{}})
	runs    atomic.Int32
)

func (count) Apply(s *tally, _ *raftstate.Tx) (int64, error) { s.N++; return s.N, nil }

func (overflow) Apply(*tally, *raftstate.Tx) (int64, error) {
	if runs.Add(1) > 1 {
		panic("too much")
	}
	return 0, nil
}

func TestClusterKeepsItsStateAcrossRestarts(t *testing.T) {
	Run(t, tallies, func(t *testing.T, c *Cluster[tally]) {
		old := c.Leader()
		c.Call(old+1, count{})
		c.Kill(old)
		if c.Leader() == old {
			t.Error("a killed server leads")
		}
		c.Call(old+1, count{})
		for i := range 3 {
			c.Restart(i)
		}
		if n := c.Read(old).N; n != 2 {
			t.Errorf("got the count %d, want 2", n)
		}
	})
}

func TestCutLastsUntilHeal(t *testing.T) {
	Run(t, tallies, func(t *testing.T, c *Cluster[tally]) {
		old := c.Leader()
		c.Kill(old + 1) // The cut also holds for a server that is down when it is made.
		c.Cut(old)
		c.Restart(old + 1)
		if c.Leader() == old {
			t.Error("a server leads although it is cut off")
		}
		c.Restart(old)
		c.Call(old+1, count{})
		if time.Sleep(time.Minute); c.Replica(old).Local().N != 0 {
			t.Error("a write has crossed the cut")
		}
		if c.Heal(); c.Read(old).N != 1 {
			t.Error("the server has not caught up")
		}
	})
}

// Each of these tests must fail with its message, so it runs in a process of its own.
func TestClusterFailsItsTest(t *testing.T) {
	for message, test := range map[string]func(*testing.T, *Cluster[tally]){
		"the cluster has no leader":       func(_ *testing.T, c *Cluster[tally]) { c.Cut(0); c.Kill(1); c.Leader() },
		"the read on server 0 has failed": func(_ *testing.T, c *Cluster[tally]) { c.Cut(0); c.Read(0) },
		"count on server 0 has failed":    func(_ *testing.T, c *Cluster[tally]) { c.Cut(0); c.Call(0, count{}) },
		"has halted: ": func(t *testing.T, c *Cluster[tally]) {
			go raftstate.Call(t.Context(), c.Replica(c.Leader()), overflow{})
			time.Sleep(time.Minute)
		},
	} {
		switch os.Getenv("STATETEST_FAILURE") {
		case message:
			Run(t, tallies, test)
		case "":
			cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
			cmd.Env = append(os.Environ(), "STATETEST_FAILURE="+message)
			if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), message) || strings.Contains(string(out), "deadlock") {
				t.Errorf("got the error %v, want a failure with %q:\n%s", err, message, out)
			}
		}
	}
}
