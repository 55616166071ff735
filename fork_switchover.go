package raft

import (
	"errors"

	"github.com/hashicorp/raft/internal/stablekeys"
)

// switchover replaces the log's unconfirmed base snapshot by a leader's snapshot that is older by term and index (R39, rule 5).
//
// A leader that can commit without this server takes a new snapshot in its own term, and then no switchover is needed.
// Otherwise the leader has only its older snapshot, which lacks entries that this server has acknowledged. This server must
// then keep voting with its base until its log has an entry of a later term. The log is therefore replaced before the base:
//
//	copying ──► an entry of a later term is durable ──► restoring ──► done
//	   └──► returning ◄───────────────────────────────────┘
//
// While copying the log, the server leaves the new snapshot's sink open, so the store and the FSM still have the base. The server
// applies nothing, and goes back to the base if it crashes, the term changes or the leader falls silent. Its acknowledgements
// commit nothing, because they are for entries of older terms (R5). The first acknowledgement of a later term waits
// until the FSM has the snapshot.
//
// The store need not remove the base: the stored forkMarks make a restart skip it. A store that keeps only the snapshots that
// sort highest drops the leader's snapshot at once. With such a store the switchover fails, and the leader needs another voter.
type switchover struct {
	*forks
	node   switchoverOwner
	writer *writer

	stage switchoverStage
	term  uint64

	former       configEntry  // the configuration of the base snapshot that is being replaced
	config       configEntry  // the configuration of the leader's snapshot
	sink         SnapshotSink // holds the leader's snapshot; nil once it is being closed or cancelled
	leaderCommit uint64

	waiting []func(error) // acknowledgements that wait for the restore
}

// switchoverOwner is the part of a node that a switchover changes.
type switchoverOwner interface {
	currentTerm() uint64
	isShutDown() bool
	startLogAt(id entryID, config configEntry)
	discardLog()
	closeUnrestored(sink SnapshotSink, id entryID, done func(snapshot string, err error))
	finishSwitchover(s *switchover, snapshot string)
}

func (n *node) isShutDown() bool { return n.state == Shutdown }

type switchoverStage int

const (
	copying switchoverStage = iota
	restoring
	returning  // the stored log must be discarded
	discarding // the write that discards it is under way
)

var errSwitchover = errors.New("this server is returning to its own snapshot, because it could not switch to the leader's older snapshot")

// maySwitch reports whether this server can install a snapshot from the current leader even though that snapshot is older
// than the log's base snapshot.
func (f *forks) maySwitch() bool {
	return f.isTentative && !stablekeys.DiscardsAdded(f.stable) && f.node.currentTerm() > f.log.snap.term && f.marks.from.index == 0 &&
		f.work.restore == nil && len(f.work.closing) == 0
}

// prefersNewer reports whether to refuse a snapshot that would need a switchover. A server refuses once in each term,
// which makes the leader take a new snapshot.
func (f *forks) prefersNewer(id entryID) bool {
	if !f.awaitsReplacement() || id.atLeast(f.log.snap) || f.askedNewerInTerm == f.node.currentTerm() {
		return false
	}
	f.askedNewerInTerm = f.node.currentTerm()
	return true
}

// beginSwitchover makes a received snapshot the base of the log. The snapshot's sink stays open, so the snapshot is not stored yet.
func (n *node) beginSwitchover(id entryID, config configEntry, sink SnapshotSink) {
	f := &n.forks
	f.logger.Info("copying the leader's log before its older snapshot replaces the unconfirmed one",
		"snapshot", id.String(), "unconfirmed", f.log.snap.String(),
		"hint", "this server's snapshot comes from a restore or recovery that no majority has confirmed")
	f.switchover = &switchover{forks: f, node: n, writer: &n.writer, term: n.hard.term, former: n.configs.at(f.log.snap.index), config: config, sink: sink}
	m := f.marks
	m.from, m.to, m.voidIn = f.log.snap, id, n.hard.term
	f.setMarks(m)
	f.replaceStateInTerm = 0
	n.startLogAt(id, config)
}

// startLogAt discards all entries, and restarts the log after the unconfirmed snapshot that ends at id.
func (n *node) startLogAt(id entryID, config configEntry) {
	n.log.reset(id)
	n.commitment.abandonAfter(0)
	n.commitment.adoptSnapshot(id.index)
	n.configs = newConfigurations(config)
	n.discardLog()
}

// isComplete reports whether the log has an entry of a later term than the old base snapshot. If so, the old base is no longer needed.
func (s *switchover) isComplete() bool { return s.log.last.term > s.marks.from.term }

// advance takes the next step of a switchover, at the end of a step of the main loop.
func (s *switchover) advance(leader serverRef, isStoreFailing bool) {
	if s.stage == copying {
		durable, _ := s.log.term(s.log.durable)
		switch {
		case durable > s.marks.from.term:
			s.restore()
		case isStoreFailing, !s.isComplete() && (s.node.currentTerm() != s.term || leader == serverRef{} || s.replaceStateInTerm != 0):
			s.giveUp()
		}
	}
	if s.stage == returning && !isStoreFailing {
		s.stage = discarding
		s.node.discardLog()
		s.writer.whenSynced(func(err error) {
			if s.stage = returning; err == nil {
				s.switchover = nil
			}
		})
	}
}

// restore stores the leader's snapshot and schedules the FSM's restore from it.
func (s *switchover) restore() {
	sink, m := s.sink, s.marks
	s.stage, s.sink, m.voidIn = restoring, nil, 0
	s.setMarks(m)
	s.node.closeUnrestored(sink, m.to, func(snapshot string, err error) {
		if err != nil {
			s.fail(err)
			return
		}
		s.work.restoreFrom(&restoreJob{snapshot: snapshot, id: m.to, config: s.config, done: func(err error) {
			s.endTrial(sink, err)
			if err != nil {
				s.fail(err)
				return
			}
			s.node.finishSwitchover(s, snapshot)
			for _, acknowledge := range s.waiting {
				s.writer.whenSynced(acknowledge)
			}
		}})
	})
}

// finishSwitchover makes the leader's snapshot, which the FSM has restored, the log's base for good.
func (n *node) finishSwitchover(s *switchover, snapshot string) {
	n.forks.switchover, n.taking.wanted = nil, true // take a new snapshot: it will sort as newer than the old base, and the forkMarks can then be cleared
	n.rebase(s.marks.to, snapshot, s.config)
	n.commitTo(s.leaderCommit)
}

// giveUp returns to this server's former base snapshot, unless the leader's snapshot is being restored already.
func (s *switchover) giveUp() {
	if s.stage == copying {
		s.fail(errSwitchover)
	}
}

// fail returns to this server's former base snapshot, and fails the waiting acknowledgements.
func (s *switchover) fail(err error) {
	if sink := s.sink; sink != nil {
		s.spawn(func() { discard(sink) })
	}
	for _, acknowledge := range s.waiting {
		acknowledge(err)
	}
	s.stage, s.sink, s.waiting = returning, nil, nil
	if s.node.isShutDown() {
		return // the stored forkMarks make the next start return to the former base snapshot
	}
	s.logger.Warn("failed to switch to the leader's snapshot, going back to this server's own", "snapshot", s.marks.from.String(), "error", err)
	m := s.marks
	m.voidIn = s.node.currentTerm()
	s.setMarks(m)
	s.replaceStateInTerm = s.term
	s.node.startLogAt(m.from, s.former)
}

// isReturning reports whether a failed switchover has yet to discard the entries that it copied. Until then nothing may be appended.
func (s *switchover) isReturning() bool { return s != nil && s.stage >= returning }

// holdsAcknowledgements reports whether the accepted entries would survive a restart only once the FSM
// has restored the leader's snapshot.
func (s *switchover) holdsAcknowledgements() bool {
	return s != nil && (s.stage == restoring || s.stage == copying && s.isComplete())
}

// atStart returns those of the listed snapshots that the server may use at startup. term is the stored term. isVoid reports
// that the stored log is left over from an unfinished switchover, and must be discarded.
func (m forkMarks) atStart(listed []*SnapshotMeta, term uint64) (usable []*SnapshotMeta, isVoid bool) {
	hasFormer, hasNew := false, false
	for _, meta := range listed {
		id := entryID{meta.Index, meta.Term}
		if !m.from.atLeast(id) {
			return listed, false
		}
		hasFormer, hasNew = hasFormer || id == m.from, hasNew || id == m.to
		if m.to.atLeast(id) {
			usable = append(usable, meta)
		}
	}
	if hasNew && m.voidIn == 0 {
		return usable, false
	}
	return listed, hasFormer && (m.voidIn == 0 || m.voidIn == term) // if the term has risen since, the log is kept: hashicorp/raft may have run and appended entries after the old base
}
