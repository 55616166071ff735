package main

import (
	"bytes"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the histories of everyday operation. Each runs on every kind of cluster.
var routines = []history{
	{"O1", "the servers restart one by one", onEveryCluster(rollingRestart)},
	{"O2", "all servers stop, and two start a minute before the third", onEveryCluster(coldStart)},
	{"O3", "the leader is cut off, and returns", onEveryCluster(leaderIsCutOff)},
	{"O4", "a follower is cut off for a minute, while the others compact their logs", onEveryCluster(followerIsCutOff)},
	{"O5", "the leadership is handed to each server in turn", onEveryCluster(transfersInTurn)},
	{"O6", "the cluster grows to five servers, and shrinks to one", onEveryCluster(growsAndShrinks)},
	{"O7", "all servers are replaced one by one", onEveryCluster(allAreReplaced)},
	{"O8a", "a follower returns with an empty disk", onEveryCluster(returnsEmpty)},
	{"O8b", "the servers restart one by one with empty disks, and bootstrap at each start", onEveryCluster(rollingWipe)},
	{"O9", "a follower is removed, and later added again with its old disk", onEveryCluster(returnsAfterRemoval)},
	{"O10", "a follower restarts at another address, and the service calls AddVoter", onEveryCluster(movesAndIsAdded)},
	{"O11", "a backup is restored while a follower is down", onEveryCluster(restoresBackup)},
	{"O12a", "a server that began alone is added", onEveryCluster(loneServerJoins(0))},
	{"O12b", "a server that began alone, and has restarted once, is added", onEveryCluster(loneServerJoins(1))},
}

func rollingRestart(d *deployment, _ *server) {
	for _, id := range abc {
		d.stop(id)
		d.work(d.settle())
		d.start(id)
		d.settle()
	}
}

func coldStart(d *deployment, _ *server) {
	d.stop(abc...)
	d.start("a", "b")
	leader := d.settle()
	defer d.keeps(leader)()
	d.work(leader)
	time.Sleep(time.Minute)
	d.start("c")
	d.settle()
}

func leaderIsCutOff(d *deployment, former *server) {
	heal := d.isolate(former.id)
	former.Barrier(0) // this entry is never committed
	leader := d.leader(d.others(former.id)...)
	defer d.keeps(leader)()
	d.work(leader)
	heal()
	d.settle()
}

func followerIsCutOff(d *deployment, leader *server) {
	defer d.keeps(leader)()
	followers := d.others(leader.id)
	heal := d.isolate(followers[0])
	d.work(leader)
	time.Sleep(time.Minute)
	if !d.isIdle {
		d.snapshot(leader.id, followers[1])
	}
	heal()
	d.settle()
}

func transfersInTurn(d *deployment, leader *server) {
	for _, id := range abc {
		leader = d.transfer(leader, id)
		d.work(leader)
	}
}

func growsAndShrinks(d *deployment, leader *server) {
	defer d.keeps(leader)()
	for _, id := range []raft.ServerID{"d", "e"} {
		d.start(id)
		d.completes("AddVoter", leader.AddVoter(id, d.address(id), 0, 0))
		d.work(leader)
	}
	d.settle()
	for _, id := range d.others(leader.id) {
		d.completes("RemoveServer", leader.RemoveServer(id, 0, 0))
		d.stop(id)
		d.work(leader)
	}
}

func allAreReplaced(d *deployment, leader *server) {
	for _, old := range abc {
		next := "new-" + old
		d.start(next)
		d.completes("AddVoter", leader.AddVoter(next, d.address(next), 0, 0))
		d.completes("RemoveServer", d.settle().RemoveServer(old, 0, 0))
		d.stop(old)
		leader = d.settle()
		d.work(leader)
	}
}

func returnsEmpty(d *deployment, leader *server) {
	defer d.keeps(leader)()
	follower := d.others(leader.id)[0]
	d.wipe(follower)
	d.start(follower)
	d.settle()
	time.Sleep(prompt)
}

// rollingWipe is the upgrade of a service that keeps everything in memory.
func rollingWipe(d *deployment, _ *server) {
	for _, id := range abc {
		d.wipe(id)
		d.bootstrap(voters(abc...), id)
		d.start(id)
		d.work(d.settle())
		time.Sleep(prompt)
	}
}

func returnsAfterRemoval(d *deployment, leader *server) {
	defer d.keeps(leader)()
	follower := d.others(leader.id)[0]
	d.completes("RemoveServer", leader.RemoveServer(follower, 0, 0))
	d.work(leader)
	time.Sleep(prompt)
	d.stop(follower)
	d.start(follower)
	d.completes("AddVoter", leader.AddVoter(follower, d.address(follower), 0, 0))
	d.settle()
}

// move restarts a server at another address.
func (d *deployment) move(id raft.ServerID) {
	d.stop(id)
	d.addresses[id] = "new-" + d.address(id)
	d.start(id)
}

func movesAndIsAdded(d *deployment, leader *server) {
	defer d.keeps(leader)()
	follower := d.others(leader.id)[0]
	d.move(follower)
	d.completes("AddVoter", leader.AddVoter(follower, d.address(follower), 0, 0))
	d.settle()
}

func restoresBackup(d *deployment, leader *server) {
	defer d.keeps(leader)()
	follower := d.others(leader.id)[0]
	d.stop(follower)
	d.written = []string{"from the backup"}
	state := encodeState(d.written...)
	meta := &raft.SnapshotMeta{Version: 1, Index: 3, Term: 2, Size: int64(len(state))}
	if err := leader.Restore(meta, bytes.NewReader(state), patience); err != nil {
		d.needsPerson("Restore fails: %v", err)
	}
	d.start(follower)
	d.settle()
}

// loneServerJoins adds a server that has bootstrapped itself and has no commands. Each restart
// raises its term above the cluster's, so the cluster may hold an election.
func loneServerJoins(restarts int) func(*deployment, *server) {
	return func(d *deployment, _ *server) {
		d.found("d")
		for range restarts {
			d.stop("d")
			d.start("d")
			d.leader("d")
		}
		d.addVoter("d", abc...)
	}
}
