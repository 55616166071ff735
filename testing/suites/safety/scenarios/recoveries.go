package main

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the histories of RecoverCluster.
var recoveries = []history{
	{"O19b", "all servers are recovered, and one starts after the others have a leader", repeated(40, recoveredServerIsLate)},
	{"O21", "two servers are recovered with a list that names the third, which has missed that", onEveryCluster(oneMissesRecovery)},
	{"O22", "a recovered server adds a former member that is down, and restarts", formerMemberIsAdded},
	{"O23a", "two survivors are recovered apart; one adds the other, which has taken no write", repeated(8, recoveredApart)},
	{"O23b", "two survivors are recovered apart and both take writes; one adds the other", repeated(4, recoveredApartWithWrites)},
}

func recoveredServerIsLate(d *deployment) {
	d.write(d.found(abc...), "before")
	d.settle()
	d.stop(abc...)
	d.recover(voters(abc...), abc...)
	d.start("a", "b")
	defer d.keeps(d.settle())()
	d.start("c")
	d.settle()
}

func oneMissesRecovery(d *deployment, _ *server) {
	d.stop("c")
	d.work(d.settle())
	d.settle()
	d.stop("a", "b")
	d.recover(voters(abc...), "a", "b")
	d.start(abc...)
}

// formerMemberIsAdded leaves two voters, of which one has the log from before the recovery.
func formerMemberIsAdded(d *deployment) {
	d.work(d.found(abc...))
	d.settle()
	d.stop(abc...)
	d.recoverAlone("a")
	d.start("a")
	leader := d.settle()
	d.work(leader)
	// The leader may lose its majority by this.
	_, _ = ends(prompt, leader.AddVoter("b", d.address("b"), 0, 0).Error)
	d.stop("a")
	d.start("a", "b")
	d.isWell()
}

// recoverApart gives a and b a peers.json each that lists only themselves, and starts them.
func (d *deployment) recoverApart() (a, b *server) {
	d.work(d.found(abc...))
	d.settle()
	d.stop(abc...)
	d.recover(voters("a"), "a")
	d.recover(voters("b"), "b")
	d.start("a", "b")
	return d.leader("a"), d.leader("b")
}

func recoveredApart(d *deployment) {
	a, _ := d.recoverApart()
	d.work(a)
	d.addVoter("b", "a")
	d.isWell()
}

// recoveredApartWithWrites lets b be refused or overwritten, but not take part with another state.
func recoveredApartWithWrites(d *deployment) {
	a, b := d.recoverApart()
	d.write(a, "only on a")
	d.write(b, "only on b")
	d.stop("b")
	d.completes("AddNonvoter", a.AddNonvoter("b", b.addr, 0, 0))
	d.start("b")
	time.Sleep(patience)
	d.write(d.leader("a"), "after")
	time.Sleep(prompt)
	if state := d.running["b"].machine.commands(); slices.Contains(state, "after") && !same(state, a.machine.commands()...) {
		d.violated("b follows a with another state")
	}
}

// recoverAlone makes a server the only member of its cluster, without an FSM if the library can.
func (d *deployment) recoverAlone(id raft.ServerID) {
	d.offline([]raft.ServerID{id}, func(n *server) error {
		var fsm raft.FSM
		if !hasExtensions {
			fsm = n.machine
		}
		return raft.RecoverCluster(n.conf, fsm, n.disk.logs, n.disk.stable, n.disk.snaps, n.transport, voters(id))
	})
}
