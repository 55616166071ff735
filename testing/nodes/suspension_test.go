package nodes

import (
	"syscall"
	"testing"
	"time"
)

// One of four voters is down, so the leader's quorum needs the voter with the new disk (R30).
func TestWaitForAProofDeposesNoLeader(t *testing.T) {
	for name, fault := range map[string]func(*node){
		"the voters are distant": func(n *node) { n.c.net.SetLatency(120*time.Millisecond, 120*time.Millisecond) },
		"a disk stalls":          func(n *node) { stall(time.Second, n) },
		"a disk hangs":           func(n *node) { n.disk.gate.Hold() },
		"a disk is full":         func(n *node) { n.disk.fail(syscall.ENOSPC) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{size: 4, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("a")
				followers[0].stop()
				time.Sleep(2 * time.Second)
				term := lead.CurrentTerm()
				fault(followers[1])
				followers[2].renew()
				if time.Sleep(7 * time.Second); len(followers[2].fsm.list()) != 1 || c.leader().CurrentTerm() != term {
					t.Errorf("the new disk has %q, and the leader is %v in term %d", followers[2].fsm.list(), lead.State(), lead.CurrentTerm())
				}
			})
		})
	}
}
