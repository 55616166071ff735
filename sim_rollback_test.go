package raft

import "time"

// This file has the simulator's episode in which an FSM goes back to the log's base while its server
// is still writing a newer snapshot.

// refuseDuringSnapshot has a server's FSM refuse a snapshot while the server writes one of its own.
// That one ends at a random moment of the rollback or of the replay, and a crash may follow.
func (s *sim) refuseDuringSnapshot() {
	voters := s.voters()
	lead, sv := voters[0], voters[s.rng.IntN(4)/3] // mostly the leader
	if sv.isVault {
		return
	}
	sv.node.disk.hasRevocableSinks = true // or a leader would stop, and not roll back
	s.plan.apply = max(s.plan.apply, time.Millisecond)
	s.keepNoTrailingLogs(lead)
	s.keepNoTrailingLogs(sv)
	s.snapshotAndWrite(sv)
	endSnapshot := s.beginSlowSnapshot(sv)
	if endSnapshot == nil {
		return
	}
	r := sv.node.raft
	if !s.provokeRollback(sv, lead) {
		endSnapshot()
		return
	}
	s.count("rollback during a snapshot")
	r.log.trimTo(0) // as if the entries were too many for the cache
	s.separate(sv)  // or the leader's next snapshot would hide a fault
	defer s.separate()
	if s.rng.IntN(2) == 0 { // the snapshot ends during the replay
		s.runUntil(time.Second, func() bool { return r.fsmWork.task == applyTask })
	}
	sv.node.holdFSM = true
	endSnapshot()
	s.runFor(s.around(4 * (s.plan.apply + s.plan.sync)))
	if s.rng.IntN(2) == 0 {
		sv.node.release()
		s.runFor(s.around(4 * s.plan.apply))
	}
	if r.failure != nil {
		breakf("%s stops after a rollback: %v", sv.id, r.failure)
	}
	if s.rng.IntN(2) == 0 {
		s.crash(sv)
		s.start(sv)
	}
	sv.node.release()
}

// provokeRollback gives a server a snapshot that its FSM refuses, and reports whether the FSM then
// begins to restore the log's base. Some kinds of FSM keep their state instead.
func (s *sim) provokeRollback(sv, lead *simServer) bool {
	r := sv.node.raft
	if sv == lead {
		s.restoreWith(sv, 2, true, false)
	} else {
		s.separate(sv)
		s.snapshotAndWrite(lead)
		s.snapshotAndWrite(lead)
		s.separate()
		sv.badFSM = 1
		defer func() { sv.badFSM = 0 }()
	}
	return s.runUntil(time.Second, func() bool { return r.fsmWork.task == restoreTask && r.fsmWork.restore.again })
}

// keepNoTrailingLogs lets a server compact its whole log, and take snapshots only on request.
func (s *sim) keepNoTrailingLogs(sv *simServer) {
	sv.conf.TrailingLogs, sv.conf.SnapshotThreshold = 0, 1000
	if s.up(sv) {
		own := *sv.conf
		sv.node.step(reloadedEvent{sv.node.raft.config.Swap(&own), &own})
	}
}

// snapshotAndWrite has a server take a snapshot, and the cluster add some entries after it.
func (s *sim) snapshotAndWrite(sv *simServer) {
	if s.up(sv) {
		s.runUntil(time.Second, sv.node.snapshot().set.Load)
	}
	for range 2 + s.rng.IntN(8) {
		s.writeWithin(time.Second)
	}
}

// beginSlowSnapshot has a server's FSM take a snapshot, whose Persist waits until end is called. It
// returns nil if the FSM takes none.
func (s *sim) beginSlowSnapshot(sv *simServer) (end func()) {
	n := sv.node
	if !s.up(sv) {
		return nil
	}
	n.snapshot()
	if !s.runUntil(time.Second, func() bool { return n.task == takeSnapshot{} }) {
		return nil
	}
	r, spawn := n.raft, n.raft.spawn
	var held []func()
	r.spawn = func(work func()) { held = append(held, work) }
	s.runUntil(time.Second, func() bool { return n.task != takeSnapshot{} })
	r.spawn = spawn
	return func() {
		for _, work := range held {
			spawn(work)
		}
	}
}
