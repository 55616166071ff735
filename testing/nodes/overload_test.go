package nodes

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// heldByHashicorp is how many committed commands hashicorp/raft holds for its FSM by default.
const heldByHashicorp = 129 * 64

var smallDelays = options{latency: time.Millisecond, sync: time.Millisecond}

// flood calls Apply until a call is refused or limit calls are admitted, and returns their number.
func (n *node) flood(limit int, timeout time.Duration) (admitted int) {
	for ; admitted < limit; admitted++ {
		began := time.Now()
		if f := n.Apply(nil, timeout); time.Since(began) >= timeout && errors.Is(f.Error(), raft.ErrEnqueueTimeout) {
			break
		}
	}
	return admitted
}

// A leader whose FSM hangs admits about as many commands as hashicorp/raft. It appends no command
// that it has refused.
func TestOverloadIsRefusedEarly(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.fsm.apply.Hold()
		admitted := lead.flood(3*heldByHashicorp, time.Second)
		if admitted < heldByHashicorp || admitted > heldByHashicorp*5/4 {
			t.Errorf("the leader has admitted %d commands", admitted)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := lead.Propose(ctx, nil); !errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("Propose returns %v, want ErrNoEffect", err)
		}
		lead.fsm.apply.Release()
		c.must(lead.Barrier(0))
		if applied := len(lead.fsm.list()); applied != admitted {
			t.Errorf("%d commands were admitted, and %d are applied", admitted, applied)
		}
	})
}

// Commands that wait for the followers are no overload. When they are committed all at once, a
// caller still waits only until the FSM has applied one more.
func TestLeaderAdmitsWhatHashicorpAdmits(t *testing.T) {
	const commands, timeout = 2 * heldByHashicorp, 5 * time.Millisecond
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.fsm.applyTime = time.Millisecond
		for _, n := range followers {
			n.disk.gate.Hold()
		}
		if admitted := lead.flood(commands, timeout); admitted < commands {
			t.Fatalf("the leader has admitted only %d commands while its followers were slow", admitted)
		}
		for _, n := range followers {
			n.disk.gate.Release()
		}
		c.wait("the commit", func() bool { return lead.CommitIndex() > commands })
		if admitted := lead.flood(500, timeout); admitted < 500 {
			t.Errorf("the leader has admitted only %d commands while its FSM made progress", admitted)
		}
	})
}

// Callers that are held back without a timeout return when the server stops leading.
func TestHeldCallersLeaveWithTheLeadership(t *testing.T) {
	for name, end := range map[string]func(*cluster, *node){
		"cut off":  (*cluster).isolate,
		"transfer": func(_ *cluster, lead *node) { lead.LeadershipTransfer() },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, smallDelays, func(t *testing.T, c *cluster) {
				lead := c.leader()
				lead.fsm.apply.Hold()
				lead.flood(3*heldByHashicorp, time.Second)
				held := make(chan raft.Future)
				go func() { held <- lead.Apply(nil, 0) }()
				synctest.Wait()
				end(c, lead)
				select {
				case f := <-held:
					if err := outcome(f); err != raft.ErrNotLeader && err != raft.ErrLeadershipTransferInProgress {
						t.Errorf("the caller gets %v", err)
					}
				case <-time.After(patience):
					t.Error("the caller is still held back")
				}
			})
		})
	}
}
