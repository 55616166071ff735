package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// This file implements incremental snapshots, in the FSM and in the SnapshotStore. The design is
// modelled on rqlite.
//
// FSM.Snapshot returns only the commands since the last Snapshot or Restore, and returns them only
// once. The store appends those commands to the first snapshot that its List method returns. A
// snapshot is therefore wrong if an earlier result of FSM.Snapshot has not reached the store, or if
// the snapshot listed first is not the one that the FSM has restored.

// incrementMark is the prefix of an incremental snapshot. A full snapshot is a plain JSON
// list.
const incrementMark = "+"

// handOver returns the number of commands that earlier snapshots already hold. An incremental
// snapshot omits those commands. handOver also marks all current commands as saved. The caller
// holds m.mu.
func (m *machine) handOver() (omitted int) {
	if m.service.incremental {
		omitted, m.saved = m.saved, len(m.state)
	}
	return omitted
}

// encode returns the bytes that Persist writes. An incremental snapshot that omits no commands is
// encoded as a full snapshot.
func (p *picture) encode() ([]byte, error) {
	data, err := json.Marshal(p.state[p.omitted:])
	if p.omitted > 0 {
		data = append([]byte(incrementMark), data...)
	}
	return data, err
}

// complete turns an incremental snapshot in the sink into a full one, and records whether the
// result equals the FSM's state. The caller holds the disk's lock.
func (s *sink) complete() {
	data, isIncrement := bytes.CutPrefix(s.file.state, []byte(incrementMark))
	if !isIncrement {
		return
	}
	var state, added []string
	base := "nothing"
	if stored := s.store.disk.snapshots; len(stored) > 0 {
		base = stored[0].meta.ID
		_ = json.Unmarshal(stored[0].state, &state) // the comparison below detects an invalid base
	}
	e := s.store.called("increment", s.file.meta.Index, "on "+base)
	if err := json.Unmarshal(data, &added); err != nil {
		e.returns(err)
	}
	if state = append(state, added...); !slices.Equal(state, s.pictured) {
		e.returns(fmt.Errorf("%d commands, and the FSM had %d", len(state), len(s.pictured)))
	}
	var err error
	s.file.state, err = json.Marshal(state)
	e.returns(err)
}

// newestFirst is the order in which a store of incremental snapshots lists them.
func newestFirst(a, b *snapshotFile) int {
	return cmp.Or(cmp.Compare(b.meta.Term, a.meta.Term), cmp.Compare(b.meta.Index, a.meta.Index))
}

// proveSnapshots makes each server take one more snapshot and restart from it. All servers must
// then have all commands.
func (s *story) proveSnapshots(all ...*service) {
	s.write(5, all...)
	s.agree(all...)
	for _, v := range all {
		s.must("Snapshot", v.ask("Snapshot", "", func() raft.Future { return v.Snapshot() }))
	}
	for _, v := range all {
		v.stop()
	}
	for _, v := range all {
		v.start()
	}
	s.write(1, all...)
	s.agree(all...)
}

// proven returns a function that runs the given steps of a history and then calls proveSnapshots.
// This checks that each running server can restart from a new snapshot.
func proven(tell func(*story)) func(*story) {
	return func(s *story) {
		tell(s)
		s.proveSnapshots(slices.DeleteFunc(slices.Clone(s.services), func(v *service) bool { return v.Raft == nil })...)
	}
}
