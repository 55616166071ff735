package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"

	"github.com/hashicorp/raft"
)

// This file has the histories in which this library makes calls that hashicorp/raft does not make at that moment.

// await waits until a condition holds.
func (s *story) await(what string, holds func() bool) {
	s.soon(what, func() error { return differs(true, holds()) })
}

// count returns how often the named method was called on the server's parts of the given kind.
func (v *service) count(kind, call string) int {
	r := v.story.record
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(slices.DeleteFunc(r.calls(kind, call), func(e *event) bool { return e.server != v.id }))
}

// restore calls Restore on the server, with the given state.
func (v *service) restore(state []byte) error {
	return v.Restore(&raft.SnapshotMeta{Version: 1, Size: int64(len(state))}, bytes.NewReader(state), 0)
}

// warmCluster returns three servers that have applied some commands, the leader first.
func (s *story) warmCluster() []*service {
	all := s.cluster("a", "b", "c")
	s.write(5, all...)
	s.agree(all...)
	l := s.leader(all...)
	return append([]*service{l}, without(all, l)...)
}

// snapshotAll has each server take a snapshot, and then apply commands for the next increment.
func (s *story) snapshotAll(all []*service) {
	for _, v := range all {
		v.snapshot()
	}
	s.write(5, all...)
	s.agree(all...)
}

// overtake cuts a follower off until only a snapshot can bring it up to date. It calls the
// function meanwhile before it reconnects the follower.
func (s *story) overtake(all []*service, follower *service, meanwhile func(leader *service)) {
	s.net.cut(follower.addr, true)
	s.write(20, all...)
	l := s.leader(all...)
	l.snapshot()
	s.write(5, l)
	meanwhile(l)
	s.net.cut(follower.addr, false)
	s.agree(all...)
}

// overtaken makes the leader send a snapshot to a follower that has applied commands, but has
// no snapshot of its own.
func overtaken(s *story) {
	all := s.warmCluster()
	s.overtake(all, all[1], func(*service) {})
}

// refusedByFollower has a follower's FSM fail once on the leader's snapshot, after it has discarded its state.
func refusedByFollower(s *story) {
	all := s.warmCluster()
	s.snapshotAll(all)
	s.overtake(all, all[1], func(*service) { all[1].machine.refusesOnce.Store(true) })
}

// takenForPeer leaves the leader no snapshot that it can open, so it must take one for a follower.
func takenForPeer(s *story) {
	all := s.warmCluster()
	s.overtake(all, all[1], func(l *service) { l.disk.lockSnapshots() })
}

// logFull lets the LogStore fail until the server has tried a snapshot to make room.
func logFull(s *story) { fill(s, false) }

// diskFull is logFull with a SnapshotStore that has no room either.
func diskFull(s *story) { fill(s, true) }

func fill(s *story, snapshotsToo bool) {
	a := s.cluster("a")[0]
	s.write(5, a)
	s.snapshotAll([]*service{a})
	a.disk.noRoomForLogs.Store(true)
	a.disk.noRoomForSnapshots.Store(snapshotsToo)
	_ = a.apply() // fails, because the log store is full
	s.await("a snapshot for room", func() bool { return a.count("FSMSnapshot", "Release") > 1 })
	a.disk.noRoomForLogs.Store(false)
	a.disk.noRoomForSnapshots.Store(false)
	s.soon("Apply", a.apply)
}

// archiveRestored uses Backup and RestoreBackup, which hashicorp/raft lacks.
func archiveRestored(s *story) {
	all := s.warmCluster()
	l, ok := any(all[0].Raft).(interface {
		Backup(context.Context, io.Writer) error
		RestoreBackup(context.Context, io.Reader) error
	})
	if !ok {
		s.must("Backup", errors.ErrUnsupported)
	}
	var archive bytes.Buffer
	s.must("Backup", l.Backup(context.Background(), &archive))
	then := len(s.written)
	s.write(5, all...)
	s.must("RestoreBackup", l.RestoreBackup(context.Background(), &archive))
	s.written = s.written[:then]
}

// refusedByLeader restores invalid data. A server with a custom snapshot store cannot roll
// back, so it stops and is restarted.
func refusedByLeader(s *story) {
	all := s.warmCluster()
	s.snapshotAll(all)
	l := all[0]
	s.must("Restore fails", differs(true, l.restore([]byte("no state")) != nil))
	s.await("the server stops", func() bool { return l.State() == raft.Shutdown })
	l.stop()
	l.start()
}

// restoreAlone cuts the leader off, and has it restore a state that no other server gets.
func (s *story) restoreAlone(l *service) {
	s.net.cut(l.addr, true)
	s.must("Restore fails", differs(true, l.restore([]byte(`["restored"]`)) != nil))
	s.must("the FSM has the state", differs(true, slices.Equal(l.machine.commands(), []string{"restored"})))
}

// restoreLost lets the other servers continue after restoreAlone. Their new leader has no
// snapshot, and must take one to repair the old leader.
func restoreLost(s *story) {
	all := s.warmCluster()
	s.restoreAlone(all[0])
	s.write(5, all[1:]...)
	s.net.cut(all[0].addr, false)
	s.agree(all...)
}

// stranded returns a server that has restored alone, and the only other running server. The
// other server has since been elected but has committed nothing, so it needs the restorer for
// a majority. All its snapshots sort below the restored one.
func (s *story) stranded() (restorer, other *service) {
	all := s.warmCluster()
	s.snapshotAll(all)
	_, last := all[0].disk.bounds()
	s.net.dropEntries(func() bool { return true })
	s.restoreAlone(all[0])
	other = s.leader(all[1:]...)
	s.await("an entry of the new term", func() bool { _, now := other.disk.bounds(); return now > last })
	without(all[1:], other)[0].stop()
	s.net.dropEntries(nil)
	return all[0], other
}

// switchedOver has the stranded server copy the log while it keeps the sink of the leader's snapshot open.
func switchedOver(s *story) {
	restorer, other := s.stranded()
	s.net.cut(restorer.addr, false)
	s.agree(restorer, other)
}

// switchoverCancelled cuts the stranded server off again while its sink for the leader's
// snapshot is still open.
func switchoverCancelled(s *story) {
	restorer, other := s.stranded()
	created := restorer.count("SnapshotStore", "Create")
	hasSink := func() bool { return restorer.count("SnapshotStore", "Create") > created }
	s.net.dropEntries(hasSink)
	s.net.cut(restorer.addr, false)
	s.await("a sink for the leader's snapshot", hasSink)
	s.net.cut(restorer.addr, true)
	s.await("the sink is cancelled", func() bool { return restorer.count("SnapshotSink", "Cancel") > 0 })
	s.net.dropEntries(nil)
	s.net.cut(restorer.addr, false)
	s.agree(restorer, other)
}
