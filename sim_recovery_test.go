package raft

import (
	"io"
	"maps"
	"slices"
	"syscall"
)

// This file rehearses recoveries. A server that changes its snapshot writes to three stores, and a
// crash between two of those writes may be followed by an operator's RecoverCluster. So before each
// such write, the simulator recovers a copy of the disk and starts a node from it. The cluster does
// not notice, and no random number is drawn.

// rehearsal is one recovery of a copy of a server's disk.
type rehearsal struct {
	check  *checker
	server *simServer
	conf   Config
	disk   *simDisk
	record snapshotRecord // as it was before the recovery

	// The rehearsals take turns with the four combinations of these two.
	fsm       *simFSM // nil for a recovery without an FSM
	isUnlucky bool    // the recovery can't open the unrestored snapshots

	hasPassedOver bool // it has tried to open such a snapshot
}

// unluckyStore is the SnapshotStore that a rehearsal gives to RecoverCluster.
type unluckyStore struct {
	*simDisk
	rehearsal *rehearsal
}

func (s unluckyStore) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.simDisk.Open(id)
	if h := s.rehearsal; err == nil && h.isUnlucky && h.record.has(meta) {
		h.hasPassedOver = true
		return nil, nil, syscall.ENOMEM
	}
	return meta, state, err
}

// rehearseRecovery is called before a server's disk carries out the write op.
func (s *sim) rehearseRecovery(sv *simServer, op string) {
	// A simVault can't restore the snapshot that it lists.
	if sv.isVault || sv.isApart || !isChangingSnapshot(sv.node.raft, op) {
		return
	}
	s.rehearsals++
	h := &rehearsal{check: s.check, server: sv, conf: *sv.conf, disk: sv.node.disk.copy(), isUnlucky: s.rehearsals%2 == 0}
	if h.record = optionalSnapshotRecord(h.disk); s.rehearsals%4 < 2 {
		h.fsm = new(simFSM)
	}
	h.conf.NoSnapshotRestoreOnStart, h.conf.RestoreCommittedLogs = false, false // the copy has no FSM and no commit index
	if h.recover() {
		s.count("rehearsed recovery")
		h.start()
	}
}

func isChangingSnapshot(r *node, op string) bool {
	history := &r.historyGuard
	return op == "close" || r.incomingSnapshot != nil || r.isRestoringUserSnapshot ||
		history.snapshotMayBeUncommitted || history.persistent.replacedSnapshot.index > 0
}

// copy returns a disk with the same contents, which has no faults and is not watched.
func (d *simDisk) copy() *simDisk {
	return &simDisk{
		first: d.first, entries: slices.Clone(d.entries), values: maps.Clone(d.values), numbers: maps.Clone(d.numbers),
		snaps: slices.Clone(d.snaps), made: d.made, monotonic: d.monotonic, hasRevocableSinks: d.hasRevocableSinks, isRoomy: d.isRoomy,
	}
}

// recover reports whether the recovery has succeeded.
func (h *rehearsal) recover() bool {
	d, mayRefuse := h.disk, h.mayRefuse()
	var fsm FSM
	if h.fsm != nil {
		fsm = h.fsm
	}
	err := RecoverCluster(&h.conf, fsm, d, d, unluckyStore{d, h}, simTransport{h.server.node}, simList(h.server))
	if err != nil && !mayRefuse {
		breakf("a recovery of %s would fail: %v; its record is %+v", h.server.id, err, h.record)
	}
	return err == nil
}

// mayRefuse reports whether a recovery may fail on the disk: if it is empty, or has an
// unrestored snapshot, and there is either no FSM to judge that, or no restored one to fall back to.
func (h *rehearsal) mayRefuse() bool {
	hasState, _ := HasExistingState(h.disk, h.disk, h.disk)
	listed, _ := h.disk.List()
	isFallback := func(meta *SnapshotMeta) bool {
		return meta.ID == h.record.BaseID && !h.record.has(meta) && h.record.history.replacedSnapshot.index == 0
	}
	return !hasState || slices.ContainsFunc(listed, h.record.has) && (h.fsm == nil || !slices.ContainsFunc(listed, isFallback))
}

// start checks that the next start uses the recovery, and that this has the state of one history.
func (h *rehearsal) start() {
	id, d, started := h.server.id, h.disk, new(simFSM)
	next, err := newNode(&h.conf, started, d, d, d, simTransport{h.server.node})
	if err != nil {
		breakf("%s would not start after a recovery: %v", id, err)
	}
	members, last := next.configs.latest().config, next.log.last
	if !slices.Equal(members.Servers, simList(h.server).Servers) || h.fsm != nil && started.simState != h.fsm.simState {
		breakf("%s would ignore a recovery, and start from %v with the voters %v; its record would change from %q to %q",
			id, last, members.voters(), h.server.node.disk.values[string(keyUnrestored)], d.values[string(keyUnrestored)])
	}
	if h.fsm == nil {
		last.index-- // the recovery's own entry proves nothing
		last.term, _ = next.log.term(last.index)
	} else {
		h.checkState(last)
	}
	// A snapshot counts as kept once it is restored, which is before the record says so.
	kept := h.check.books[id].kept
	if want := (entryID{kept, h.check.termOf(kept)}); !h.hasPassedOver && !last.atLeast(want) {
		breakf("a recovery of %s would end at %v, and lose the committed entry %v", id, last, want)
	}
}

// checkState checks the state of the recovery's FSM, whose snapshot ends at last.
func (h *rehearsal) checkState(last entryID) {
	// The snapshot of an FSM that outlives a crash may be ahead of its index.
	if holds := h.fsm.last; last.index < holds && holds <= h.check.last() {
		last = entryID{holds, h.check.termOf(holds)}
	}
	if sums := h.check.statesAt(last); len(sums) > 0 && !slices.Contains(sums, h.fsm.sum) {
		breakf("a recovery of %s would give a state at %v that no history has", h.server.id, last)
	}
}

// statesAt returns the states that an FSM may have after an entry or a restore, committed or not.
func (c *checker) statesAt(id entryID) (sums []uint64) {
	if c.isCommitted(id) {
		return []uint64{c.chain[id.index]}
	}
	if f := c.find(id); f != nil {
		sums = c.statesAt(entryID{id.index - 1, f.prev})
		for i := range sums {
			if f.entry.Type == LogCommand {
				sums[i] = chainHash(sums[i], f.entry.Data)
			}
		}
	}
	if r, ok := c.restores[id]; ok {
		sums = append(sums, r.sum)
	}
	return sums
}

// commitByRecovery records that a recovery has committed the entries up to last. The argument term
// is the term of the recovered server.
func (c *checker) commitByRecovery(last entryID, term uint64) {
	if last.index <= c.last() {
		return
	}
	f := c.find(last)
	if f == nil {
		c.extendByRestore(last, term)
		return
	}
	c.commitByRecovery(entryID{last.index - 1, f.prev}, term)
	c.extend(*f, term)
}

// has reports whether a snapshot may be a stray.
func (u *snapshotRecord) has(meta *SnapshotMeta) bool {
	return u.HasStray(meta.ID, lastEntryOf(meta).entry())
}
