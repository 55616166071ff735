package nodes

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestSurvivorLeavesNoClusterWithoutAState(t *testing.T) {
	for _, tail := range []string{"applied", "uncommitted"} {
		for _, name := range []string{"plain", "survivor restores", "short timeout", "slow disk", "transfer first"} {
			t.Run(tail+"/"+name, func(t *testing.T) {
				bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
					survivor, former := c.recoverWithoutTail(tail == "applied", func(n *node) {
						if name != "survivor restores" {
							n.keepState()
						}
					})
					former.start()
					if name == "slow disk" {
						former.disk.slow.Store(int64(400 * time.Millisecond))
					} else {
						c.leader().apply("later")
					}
					lead, timeout := survivor, time.Duration(0)
					switch name {
					case "short timeout":
						timeout = 50 * time.Millisecond
					case "transfer first":
						t.Log("transfer:", outcome(survivor.LeadershipTransfer()))
						lead = c.claimant(survivor, former)
					}
					err := outcome(lead.RemoveServer(survivor.id, 0, timeout))
					time.Sleep(5 * time.Minute)
					t.Log("removal:", err)
					if got := former.fsm.list(); !slices.Contains(got, "new") || slices.Contains(got, "tail") {
						t.Errorf("the state is %q, and Apply returns %v", got, outcome(former.Apply(nil, 0)))
					}
				})
			})
		}
	}
}

func TestCallersOfAHungLeaderAreReleased(t *testing.T) {
	for _, name := range []string{"mended", "alone", "step-down", "shutdown", "transfer", "forwarded"} {
		t.Run(name, func(t *testing.T) {
			size := 2
			if name == "alone" {
				size = 1
			}
			bubble(t, options{size: size, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.disk.gate.Hold()
				lead.Apply([]byte("first"), 0)
				time.Sleep(15 * time.Second)
				done := make(chan error, 2)
				go func() { done <- lead.Barrier(0).Error() }()
				go func() {
					if name != "forwarded" {
						done <- lead.Apply([]byte("patient"), 0).Error()
						return
					}
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
					defer cancel()
					_, _, err := followers[0].Propose(ctx, []byte("patient"))
					done <- err
				}()
				time.Sleep(time.Second)
				switch name {
				case "step-down":
					c.isolate(lead)
				case "shutdown":
					lead.Shutdown()
				case "transfer":
					lead.LeadershipTransfer()
				}
				time.Sleep(40 * time.Second)
				early := len(done)
				lead.disk.gate.Release()
				if time.Sleep(10 * time.Second); len(done) < 2 {
					t.Fatal("a caller still waits")
				}
				t.Log(early, <-done, <-done, lead.fsm.list())
			})
		})
	}
}

// The call comes before the write counts as hung.
func TestApplyOnAHungLeaderEndsByItsTimeout(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.disk.gate.Hold()
		lead.Apply([]byte("first"), 0)
		time.Sleep(time.Second)
		time.AfterFunc(30*time.Second, lead.disk.gate.Release)
		began := time.Now()
		if err := lead.Apply([]byte("retry"), 10*time.Second).Error(); err != raft.ErrEnqueueTimeout {
			t.Errorf("Apply returns %v after %v", err, time.Since(began))
		}
	})
}
