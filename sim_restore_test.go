package raft

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
)

// This file adds Raft.Restore to the simulator: a client that calls Restore, the safety checks for
// restores (R39), and a snapshot store like that of HashiCorp Vault.

// restore calls Restore on a server with a new, unique state. The FSM refuses one restore in six.
func (s *sim) restore(sv *simServer) {
	// As in hashicorp/raft, the restore skips only a few log indexes. Servers that miss the restore
	// then soon reach the same indexes with different entries, which is the conflict to be tested.
	s.restoreWith(sv, 2+s.rng.Uint64N(40), s.rng.IntN(6) == 0, s.rng.IntN(2) == 0)
	if s.rng.IntN(4) > 0 {
		s.cutShort(sv)
	}
}

func (s *sim) restoreWith(sv *simServer, gap uint64, isRefused, savesOld bool) {
	s.writes++
	name := fmt.Sprintf("r%d", s.writes)
	state := simState{sum: chainHash(0, []byte(name))}.bytes()
	if isRefused {
		state = []byte(name)
	}
	u := &restoreCall{meta: &SnapshotMeta{Size: int64(len(state))}, reader: bytes.NewReader(state),
		aboveIndex: sv.node.raft.log.last.index + gap, savesOldState: savesOld}
	u.future.init()
	s.tracef("# %s: restore %s, refused: %t\n", sv.id, name, isRefused)
	s.check.restoreNames[string(state)] = name
	s.call(sv, "restore "+name, func() bool {
		done, err := u.future.completed()
		if done && err == nil {
			done, err = u.noop.completed()
		}
		switch {
		case !done:
			return false
		case err == nil:
			s.count("restore")
		case errors.Is(err, ErrNoEffect) && u.noop == nil:
			s.count("restore without effect")
			err = ErrNotLeader
		default:
			s.count("restore with an open outcome")
			err = ErrLeadershipLost
		}
		s.tracef("# %s: restored %s: %v %v\n", sv.id, name, u.lastEntry, u.future.err)
		s.check.done(name, u.lastEntry, err)
		return true
	})
	sv.node.step(u)
}

// cutShort crashes or partitions a leader in the middle of its restore, so that few or no other
// servers get the snapshot.
func (s *sim) cutShort(sv *simServer) {
	s.in(s.around(2*s.plan.sync+2*s.plan.apply+s.plan.latency), func() {
		switch {
		case s.healed:
		case s.rng.IntN(3) == 0:
			s.crash(sv)
			s.restartIn(sv, 2*s.while())
		default:
			friend := s.servers[s.rng.IntN(len(s.servers))]
			inside := func(id ServerID) bool { return id == sv.id || id == friend.id }
			s.sever(func(from, to ServerID) bool { return inside(from) != inside(to) })
		}
	})
}

// countForks counts two kinds of events: a server abandons an uncommitted restore, or a server
// replaces an uncommitted restore with an older snapshot from the leader. countForks also fails the
// run if a server reports a conflict with a committed entry, unless that server has received a
// forged request.
func (s *sim) countForks(sv *simServer, r *node) {
	if r.historyGuard.awaitsReplacement() && sv.yieldedIn != r.hardState.term {
		s.count("unconfirmed state given up")
		sv.yieldedIn = r.hardState.term
	}
	if w := r.historyGuard.stateReplacement; w != nil && w.stage == restoring && w != sv.stateReplacement {
		s.count("state replacement")
		sv.stateReplacement = w
	}
	if d := r.historyGuard.dispute; d != nil && !sv.isAccosted {
		breakf("%s disputes %v, although no server has lost data", sv.id, d.entry)
	}
}

// endDisputes clears each server's record of a conflict between its committed entries and a
// leader's log. Forged requests cause such conflicts, and a leader that has compacted the entry in
// question cannot resolve them.
func (s *sim) endDisputes() {
	for _, sv := range s.servers {
		if sv.node != nil && s.up(sv) && sv.node.raft.historyGuard.dispute != nil {
			sv.node.raft.historyGuard.endDispute()
		}
	}
}

// noteRestore records a stored snapshot if it contains the state that a client passed to Restore.
// Only the first snapshot of each such state is recorded.
func (c *checker) noteRestore(id entryID, state []byte) {
	if name, ok := c.restoreNames[string(state)]; ok && len(state) == stateSize && !slices.Contains(c.restored, name) {
		c.restored = append(c.restored, name)
		c.restores[id] = restoreFact{name, binary.BigEndian.Uint64(state)}
	}
}

// restoreFact is a user's restore that has reached a disk.
type restoreFact struct {
	name string
	sum  uint64
}

// extendByRestore records a newly committed restore. The argument term is the term of the leader
// that committed it. A restore counts as a write that replaces the whole state, so its index must
// be above those of all committed entries.
func (c *checker) extendByRestore(id entryID, term uint64) {
	r, last := c.restores[id], entryID{c.last(), c.termOf(c.last())}
	if last.index >= id.index || last.term > id.term {
		breakf("the restore at %v is committed after %v", id, last)
	}
	if c.refused[r.name] {
		breakf("%q was refused, and is committed at %d", r.name, id.index)
	}
	// The restore skips these indexes, so they get placeholders that no server may commit or apply.
	for c.last() < id.index {
		c.committed, c.counted, c.chain = append(c.committed, fact{entry: &Log{}}), append(c.counted, term), append(c.chain, 2)
	}
	c.committed[id.index].entry.Term, c.chain[id.index], c.commands[r.name] = id.term, r.sum, id.index
}

// isCommitted reports whether an entry, or a restore, is known to be committed.
func (c *checker) isCommitted(id entryID) bool {
	return id.index <= c.last() && c.termOf(id.index) == id.term
}

// shows checks that the FSM state that a client or a snapshot sees is the committed state (R39).
func (c *checker) shows(id ServerID, index, sum uint64) {
	if index > c.last() || sum != c.chain[index] {
		breakf("%s shows a state at %d that is not the committed one (last %d)", id, index, c.last())
	}
}

// usableSnapshot returns the last entry of the snapshot that the server would load if it restarted
// now. It also reports whether the server would discard its log at that restart.
func (d *simDisk) usableSnapshot() (id entryID, isVoid bool) {
	var meta *SnapshotMeta
	if record := d.values[string(keyUnrestored)]; bytes.Contains(record, []byte("refused ")) ||
		bytes.Contains(record, []byte("marks")) && !bytes.HasSuffix(record, []byte(" 0@0 0@0 0")) {
		u, _ := loadSnapshotRecord(d)
		listed, _ := d.List()
		if listed, _, isVoid = u.inForce(listed, d.numbers[string(keyCurrentTerm)]); len(listed) > 0 {
			meta = listed[0]
		}
	} else if len(d.snaps) > 0 { // This is the usual case, and it avoids the slow parsing above.
		meta = &d.snaps[len(d.snaps)-1].meta
	}
	if meta == nil {
		return entryID{}, false
	}
	return entryID{meta.Index, meta.Term}, isVoid
}

// simVault is an FSM and a SnapshotStore like those of HashiCorp Vault. The FSM's state is a file,
// which the store lists as its only snapshot, so taking a snapshot copies nothing. A received
// snapshot is a separate file, which Restore renames over the state file.
type simVault struct {
	*simFSM
	*simDisk
	received []*simSnapshot
	opened   *simSnapshot // the received snapshot that was opened last
}

const vaultState = "state"

// list makes the store list the FSM's current state as its only snapshot.
func (v *simVault) list(meta SnapshotMeta) {
	meta.ID, meta.Version, meta.Size = vaultState, SnapshotVersionMax, stateSize
	v.snaps = []*simSnapshot{{meta: meta, buf: *bytes.NewBuffer(v.bytes())}}
}

func (v *simVault) listed() (meta SnapshotMeta) {
	if len(v.snaps) > 0 {
		meta = v.snaps[0].meta
	}
	return meta
}

func (v *simVault) ApplyBatch(entries []*Log) []any {
	responses, meta := simBatchFSM{v.simFSM}.ApplyBatch(entries), v.listed()
	for _, e := range entries {
		if e.Index <= meta.Index {
			continue
		}
		meta.Index, meta.Term = e.Index, e.Term
		if e.Type == LogConfiguration {
			meta.Configuration, meta.ConfigurationIndex = DecodeConfiguration(e.Data), e.Index
		}
	}
	v.list(meta)
	return responses
}

func (v *simVault) Snapshot() (FSMSnapshot, error) {
	_, err := v.simFSM.Snapshot()
	return vaultSnapshot{}, err
}

func (v *simVault) Restore(rc io.ReadCloser) error {
	from := v.opened
	v.opened = nil
	if from == nil {
		return errors.New("sim: only a received snapshot can be restored")
	}
	v.received = slices.DeleteFunc(v.received, func(s *simSnapshot) bool { return s == from })
	if err := v.simFSM.Restore(rc); err != nil {
		return err
	}
	v.watch.closedSnapshot(entryID{from.meta.Index, from.meta.Term}, v.bytes())
	v.list(from.meta)
	return nil
}

func (v *simVault) Create(version SnapshotVersion, index, term uint64, c Configuration, at uint64, t Transport) (SnapshotSink, error) {
	sink, err := v.simDisk.Create(version, index, term, c, at, t)
	if err != nil {
		return nil, err
	}
	return &vaultSink{sink.(*simSnapshot), v, false}, nil
}

func (v *simVault) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	for _, s := range v.received {
		if s.meta.ID == id {
			v.opened = s
			return &s.meta, io.NopCloser(strings.NewReader(s.buf.String())), nil
		}
	}
	return v.simDisk.Open(id)
}

type vaultSink struct {
	*simSnapshot
	vault *simVault
	isOwn bool
}

func (s *vaultSink) Close() error {
	if s.over || s.isOwn {
		return nil
	}
	s.over, s.meta.Size = true, int64(s.buf.Len())
	err := s.disk.check("close")
	if err == nil {
		s.vault.received = append(s.vault.received, s.simSnapshot)
	}
	return err
}

// vaultSnapshot is the FSMSnapshot of a simVault. Its Persist method copies no state, and only
// raises the index of the snapshot that the store lists. The listed snapshot then also covers
// entries that are never passed to the FSM.
type vaultSnapshot struct{}

func (vaultSnapshot) Release() {}

func (vaultSnapshot) Persist(sink SnapshotSink) error {
	s := sink.(*vaultSink)
	s.isOwn, s.meta.ID = true, vaultState
	if meta := s.vault.listed(); s.meta.Index >= meta.Index && s.meta.Term >= meta.Term {
		s.vault.list(s.meta)
	}
	return nil
}
