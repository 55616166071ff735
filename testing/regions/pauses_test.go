package regions_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftstate"
)

// A bound limits a pause to a number of syncs, plus timeouts, plus some round trips. The timeouts are
// those of the server, so three times as long on hosts.
type bound struct{ syncs, timeouts time.Duration }

// TestPauses bounds the longest time for which any client has no success during a routine event.
// docs/reference/failures.md has these figures.
func TestPauses(t *testing.T) {
	const roundTrips = 40 * time.Millisecond
	node, host := setups["raftnode"], setups["host"]
	state := new(counters)
	for _, e := range []struct {
		name        string
		event       distant.Event
		write, read bound
		isFailure   bool // a call of Propose may end with an unknown outcome
	}{
		{"kill", distant.Kill, bound{8, 0}, bound{8, 0}, true},
		{"loss of power", distant.PowerLoss, bound{8, 3}, bound{8, 2}, true},
		{"graceful stop", distant.GracefulStop, bound{8, 0}, bound{8, 0}, false},
		{"transfer", distant.Transfer, bound{8, 0}, bound{8, 0}, false},
		{"rolling restart", distant.RollingRestart, bound{8, 0}, bound{8, 0}, false},
		{"removal", distant.Removal, bound{8, 2}, bound{8, 2}, true},
		{"removal after a transfer", distant.RemovalAfterTransfer, bound{8, 0}, bound{8, 0}, false},
	} {
		for _, c := range []struct {
			name string
			distant.Routine
			bound
			timeout time.Duration
			mayFail bool
		}{
			{"Propose", distant.Routine{Setup: node, Call: distant.Propose}, e.write, time.Second, e.isFailure},
			{"Propose with TLS", distant.Routine{Setup: node, Call: distant.Propose, TLS: true}, e.write, time.Second, e.isFailure},
			{"ReadIndex", distant.Routine{Setup: node, Call: distant.ReadIndex}, e.read, time.Second, false},
			{"raftstate", distant.Routine{Setup: distant.Setup{Open: state.open}, Call: state.increment}, e.write, time.Second, false},
			{"Propose on hosts", distant.Routine{Setup: host, Call: distant.Propose}, e.write, 3 * time.Second, e.isFailure},
			{"ReadIndex on hosts", distant.Routine{Setup: host, Call: distant.ReadIndex}, e.read, 3 * time.Second, false},
		} {
			for _, c.Sync = range []time.Duration{time.Millisecond, 10 * time.Millisecond} {
				t.Run(fmt.Sprintf("%s/%s/%v", e.name, c.name, c.Sync), func(t *testing.T) {
					if e.name != "kill" {
						need.Slow(t)
					}
					c.Check(t, e.event, c.syncs*c.Sync+c.timeouts*c.timeout+roundTrips, c.mayFail)
				})
			}
		}
	}
}

type (
	count     struct{ N int64 }
	increment struct{}
)

func (increment) Apply(c *count, _ *raftstate.Tx) (int64, error) {
	c.N++
	return c.N, nil
}

var counter = raftstate.New[count]("counter", raftstate.Commands{"increment": increment{}})

// counters has the replica of counter that runs on each machine.
type counters struct{ replicas sync.Map }

func (c *counters) open(_ *testing.T, m *distant.Machine) error {
	replica, err := counter.Open(m.NodeConfig(nodeConfig(m)))
	if err == nil {
		c.replicas.Store(m, replica)
		m.Raft, m.Shutdown = replica.Node.Raft, replica.Node.Shutdown
	}
	return err
}

func (c *counters) increment(ctx context.Context, m *distant.Machine) error {
	replica, _ := c.replicas.Load(m)
	_, err := raftstate.Call(ctx, replica.(*raftstate.Replica[count]), increment{})
	return err
}
