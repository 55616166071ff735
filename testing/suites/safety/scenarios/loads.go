package main

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the histories of heavy load, and of slow disks, lines and state machines.
var loads = []history{
	{"W1", "for a minute, clients send ten times what the FSM can apply", overload},
	{"W2a", "20,000 calls with a timeout of 10 ms arrive while the followers' disks pause", burstWhileFollowersPause},
	{"W2b", "5,000 asynchronous calls are made under a lock that the FSM needs", burstUnderLock},
	{"W3a", "a burst of 2 MB on lines of 125 KB/s", burstOn(line{5 * time.Millisecond, 125_000}, 2000, 1000)},
	{"W3b", "a burst of 5,000 small commands with a round trip of 80 ms", burstOn(line{delay: 40 * time.Millisecond}, 5000, 20)},
	{"W3c", "two entries of 8 MiB on lines of 10 MB/s", burstOn(line{time.Millisecond, 10_000_000}, 2, 8<<20)},
	{"W3d", "one entry of 1 MiB on lines of 125 KB/s", burstOn(line{5 * time.Millisecond, 125_000}, 1, 1<<20)},
	{"W4", "100 writes in a row after the round trip has grown from 2 to 80 ms", routeChanges},
	{"W5d", "the leader's disk alone pauses for three seconds", leadersDiskPauses},
	{"W6a", "a follower needs five minutes to restore a snapshot, while writes go on", slowRestore},
	{"W6b", "one follower is down, and the other needs half a minute to restore a snapshot", neededFollowerRestores},
	{"W6c", "all servers restart, and need 20 seconds to replay their logs", allReplay},
	{"W7a", "a read waits for the FSM to reach CommitIndex, after a slow write", readAfter(slowWrite)},
	{"W7c", "the same, after a follower has restarted at another address", readAfter(followerMoves)},
}

// overload calls Apply with a timeout, so that the leader can refuse commands. The wait afterwards
// is the time that the cluster spends on commands whose clients have gone.
func overload(d *deployment) {
	d.prepare = func(n *server) { n.machine.applyTime = 20 * time.Millisecond }
	leader := d.found("a")
	defer d.keeps(leader)()
	for range 240 {
		for range 128 {
			go leader.Apply([]byte("x"), time.Second)
		}
		time.Sleep(250 * time.Millisecond)
	}
	defer d.timeWait()()
	if _, ended := ends(5*time.Minute, leader.Barrier(0).Error); !ended {
		d.stalls("five minutes after the rush the FSM is still busy with it")
	}
}

// burst calls Apply many times without waiting for the results. All calls must then succeed.
func (d *deployment) burst(leader *server, calls, size int, timeout time.Duration, meanwhile func()) {
	defer d.timeWait()()
	command, futures := strings.Repeat("x", size), make([]raft.Future, calls)
	if _, ended := ends(selfHealing, func() error {
		for i := range futures {
			futures[i] = leader.Apply([]byte(command), timeout)
		}
		return nil
	}); !ended {
		d.stalls("Apply blocks")
	}
	meanwhile()
	for _, f := range futures {
		d.completes("a write", f)
		d.written = append(d.written, command)
	}
}

// pauseDisks blocks the writes to the logs of servers for a time.
func (d *deployment) pauseDisks(pause time.Duration, ids ...raft.ServerID) {
	end := time.Now().Add(pause)
	d.delayWrites(func() time.Duration { return time.Until(end) }, ids...)
}

// delayWrites makes each write to the logs of servers take the time that delay returns.
func (d *deployment) delayWrites(delay func() time.Duration, ids ...raft.ServerID) {
	for _, id := range ids {
		d.disks[id].logs.before(func(operation string) error {
			if operation == "store" {
				time.Sleep(delay())
			}
			return nil
		})
	}
}

// burstWhileFollowersPause has commands that wait for their commit, and not for the FSM. That is no
// reason to refuse others.
func burstWhileFollowersPause(d *deployment) {
	leader := d.found(abc...)
	defer d.keeps(leader)()
	d.pauseDisks(400*time.Millisecond, d.others(leader.id)...)
	d.burst(leader, 20_000, 8, 10*time.Millisecond, func() {})
}

func burstUnderLock(d *deployment) {
	d.prepare = func(n *server) { n.conf.BatchApplyCh = true }
	leader := d.found("a")
	d.delayWrites(func() time.Duration { return time.Millisecond }, "a")
	leader.machine.applying.shut()
	d.burst(leader, 5000, 8, 0, leader.machine.applying.open)
}

// burstOn returns a history in which an idle cluster gets many commands at once.
func burstOn(l line, calls, size int) func(*deployment) {
	return func(d *deployment) {
		d.net.shape(l)
		leader := d.found(abc...)
		defer d.keeps(leader)()
		d.work(leader)
		d.burst(leader, calls, size, 0, func() {})
		d.settle()
	}
}

func routeChanges(d *deployment) {
	d.net.shape(line{delay: time.Millisecond})
	leader := d.found(abc...)
	defer d.keeps(leader)()
	d.work(leader)
	d.net.shape(line{delay: 40 * time.Millisecond})
	d.write(leader, numbered(100)...)
}

func numbered(count int) (commands []string) {
	for i := range count {
		commands = append(commands, fmt.Sprint("number ", i))
	}
	return commands
}

// writesThrough writes ten times a second for ten seconds, and calls disturb in between. The leader
// must stay.
func (d *deployment) writesThrough(leader *server, disturb func()) {
	defer d.keeps(leader)()
	for i, command := range numbered(100) {
		if i == 20 {
			disturb()
		}
		d.write(leader, command)
		time.Sleep(100 * time.Millisecond)
	}
	d.settle()
}

func leadersDiskPauses(d *deployment) {
	leader := d.found(abc...)
	d.writesThrough(leader, func() { d.pauseDisks(3*time.Second, leader.id) })
}

// neededFollowerRestores has a follower that is slow and not down, so a write waits for it.
func neededFollowerRestores(d *deployment) {
	d.prepare = func(n *server) { n.machine.restoreTime = 30 * time.Second }
	leader := d.found(abc...)
	defer d.keeps(leader)()
	followers := d.others(leader.id)
	d.stop(followers[0])
	d.work(leader)
	d.snapshot(leader.id)
	d.start(followers[0])
	time.Sleep(2 * time.Second)
	d.stop(followers[1])
	d.work(leader)
}

func allReplay(d *deployment) {
	d.write(d.found(abc...), numbered(400)...)
	d.stop(abc...)
	d.prepare = func(n *server) { n.machine.applyTime = 50 * time.Millisecond }
	d.start(abc...)
	d.isWell()
}

// slowRestore has a follower whose answer comes long after the transport's timeout.
func slowRestore(d *deployment) {
	const restoreTime = 5 * time.Minute
	d.prepare = func(n *server) {
		n.machine.restoreTime, n.conf.CommitTimeout = restoreTime, time.Second
		n.conf.TrailingLogs, n.conf.SnapshotThreshold, n.conf.SnapshotInterval = 50, 40, time.Minute
		if _, ok := n.disk.snaps.(*raft.FileSnapshotStore); !ok {
			files, err := raft.NewFileSnapshotStore(d.dir(), 2, io.Discard)
			d.must(err)
			n.disk.snaps = files
		}
	}
	d.found(abc...)
	d.stop("c")
	leader := d.settle()
	defer d.keeps(leader)()
	d.write(leader, numbered(100)...)
	d.snapshot(leader.id)
	d.start("c")
	defer d.timeWait()()
	for end := time.Now().Add(3 * restoreTime); d.running["c"].machine.index.Load()+5 < leader.LastIndex(); time.Sleep(2 * time.Second) {
		if time.Now().After(end) {
			d.needsPerson("the follower restores one snapshot after the other")
		}
		d.write(leader, "meanwhile")
	}
}

// readAfter returns a history with the linearizable read that the API of hashicorp/raft allows,
// once a command of the term is committed. The read ends only if the leader has appended nothing
// unasked.
func readAfter(event func(d *deployment, leader *server)) func(*deployment) {
	return func(d *deployment) {
		leader := d.found(abc...)
		d.work(leader)
		time.Sleep(time.Second)
		event(d, leader)
		time.Sleep(prompt)
		index := leader.CommitIndex()
		d.completes("VerifyLeader", leader.VerifyLeader())
		if !within(prompt, func() bool { return leader.machine.index.Load() >= index }) {
			d.stalls("the FSM never reaches CommitIndex")
		}
	}
}

func slowWrite(d *deployment, leader *server) {
	d.pauseDisks(400*time.Millisecond, abc...)
	d.write(leader, "slow")
}

func followerMoves(d *deployment, leader *server) {
	id := d.others(leader.id)[0]
	d.stop(id)
	d.addresses[id] = "new-" + d.address(id)
	d.start(id)
}
