package main

import (
	"bytes"
	"encoding/binary"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file has the state of the service, and the FSM that changes it.

// database is the list of the applied commands. It is safe for concurrent use.
type database struct {
	mu       sync.Mutex
	commands []int             // never modified in place
	index    uint64            // of the last command
	meta     raft.SnapshotMeta // describes the state for a liveStore or a durableFSM
}

func (d *database) lock() (unlock func()) {
	d.mu.Lock()
	return d.mu.Unlock
}

func (d *database) all() []int {
	defer d.lock()()
	return d.commands
}

func (d *database) lastIndex() uint64 {
	defer d.lock()()
	return d.index
}

func (d *database) has(command int) bool { return slices.Contains(d.all(), command) }

func (d *database) hasAbove(command int) bool {
	return slices.ContainsFunc(d.all(), func(c int) bool { return c > command })
}

func encodeCommand(command, padding int) []byte {
	return append(binary.BigEndian.AppendUint64(nil, uint64(command)), make([]byte, padding)...)
}

// encodeDatabase returns the data of a snapshot. As in many services, a part of it passes for
// whole.
func encodeDatabase(index uint64, commands []int) []byte {
	data := binary.BigEndian.AppendUint64(nil, index)
	for _, c := range commands {
		data = binary.BigEndian.AppendUint64(data, uint64(c))
	}
	return data
}

// filler makes the snapshots of the trait "sized" large.
var filler = bytes.Repeat([]byte{0xff}, 8)

// withFiller lets a snapshot's data grow with the commands, from less than the log between two
// snapshots to several times as much.
func withFiller(data []byte) []byte {
	return append(data, bytes.Repeat(filler, min(len(data)*8, 8<<10))...)
}

func withoutFiller(data []byte) []byte {
	for bytes.HasSuffix(data, filler) {
		data = data[:len(data)-len(filler)]
	}
	return data
}

// databaseFSM is the FSM of a service.
type databaseFSM struct {
	*database
	service *service
}

func (s *service) fsmOn(d *database) raft.FSM {
	switch f := (databaseFSM{d, s}); {
	case s.traits.Has("live"):
		return liveFSM{f}
	case s.traits.Has("durable"):
		return durableFSM{f}
	default:
		return f
	}
}

// Apply skips the entries that a state on disk has already.
func (f databaseFSM) Apply(entry *raft.Log) any {
	_ = f.service.undergo("apply") // no fault fails this call
	defer f.lock()()
	if entry.Index <= f.index && f.service.conf.NoSnapshotRestoreOnStart {
		return nil
	}
	command, at := int(binary.BigEndian.Uint64(entry.Data)), place{commands: len(f.commands)}
	if at.commands > 0 {
		at.last = f.commands[at.commands-1]
	}
	f.service.ledger.applied(f.service.id, command, at)
	f.commands, f.index = append(f.commands, command), entry.Index
	f.meta.Index, f.meta.Term = entry.Index, entry.Term
	return nil
}

func (f databaseFSM) Restore(source io.ReadCloser) error { return f.restore(source, metaOf(source)) }

// restore replaces a state on disk atomically. A failure leaves a state in memory empty.
func (f databaseFSM) restore(source io.Reader, meta raft.SnapshotMeta) error {
	data, err := io.ReadAll(source)
	if time.Sleep(100 * time.Millisecond); err == nil {
		err = f.service.undergo("restore")
	}
	if err == nil && (len(data) == 0 || len(data)%8 != 0) {
		err = io.ErrUnexpectedEOF
	}
	defer f.lock()()
	if err == nil || !keepsState(f.service.traits) {
		f.commands, f.index = nil, 0
	}
	if err != nil {
		return err
	}
	f.index, f.meta = binary.BigEndian.Uint64(data), meta
	for c := range slices.Chunk(withoutFiller(data)[8:], 8) {
		f.commands = append(f.commands, int(binary.BigEndian.Uint64(c)))
	}
	return nil
}

func (f databaseFSM) Snapshot() (raft.FSMSnapshot, error) {
	f.service.mayCrash("snapshot")
	defer f.lock()()
	data := encodeDatabase(f.index, f.commands)
	if f.service.traits.Has("sized") {
		data = withFiller(data)
	}
	return dump{data, f.service}, nil
}

// durableFSM tells the library which entries its state has, and skips none by itself.
type durableFSM struct{ databaseFSM }

func (f durableFSM) LastDurable() (index, term uint64, err error) {
	defer f.lock()()
	return f.meta.Index, f.meta.Term, nil
}

func (f durableFSM) RestoreAt(source io.ReadCloser, index, term uint64) error {
	defer source.Close()
	return f.restore(source, raft.SnapshotMeta{Index: index, Term: term})
}

type dump struct {
	data    []byte
	service *service
}

func (d dump) Release() { d.service.mayCrash("persist") }

func (d dump) Persist(sink raft.SnapshotSink) error {
	s, half := d.service, len(d.data)/16*8
	_, err := sink.Write(d.data[:half])
	if err == nil {
		err = s.undergo("persist")
	}
	if err == nil {
		_, err = sink.Write(d.data[half:])
	}
	switch inARow := s.faults.countPersist(s.id, err); {
	case err == nil:
		return sink.Close()
	case !s.traits.Has("deferclose"):
		_ = sink.Cancel()
		return err
	case s.traits.Has("merging") || s.traits.Has("wrapsink") && inARow >= retainedSnapshots:
		s.ledger.observe(words.PushedOut)
	}
	if s.traits.Has("merging", "wrapsink") {
		s.ledger.observe(words.KeptFailed)
		s.computer.hasKeptFailed.Store(true)
	}
	if s.runsHashicorp() {
		s.ledger.observe(words.HashicorpKeptFailed)
	}
	_ = sink.Close()
	return err
}
