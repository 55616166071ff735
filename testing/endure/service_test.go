package endure_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// This file has the parts that a service brings: an FSM and a log store.

// zeros are the data of all commands. A leader copies what it is given, so the heap still shows how
// many commands it holds.
var zeros [1 << 20]byte

// newCommand returns a command that has its number as Extensions.
func newCommand(number uint64, size int) raft.Log {
	return raft.Log{Data: zeros[:size], Extensions: binary.BigEndian.AppendUint64(nil, number)}
}

// numbers is an FSM that keeps the number of each command.
type numbers struct {
	brake         brake
	beforeRestore func()

	mu  sync.Mutex
	all []uint64
}

func (n *numbers) list() []uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.all)
}

func (n *numbers) Apply(entry *raft.Log) any {
	n.brake.onApply()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.all = append(n.all, binary.BigEndian.Uint64(entry.Extensions))
	return nil
}

func (n *numbers) Snapshot() (raft.FSMSnapshot, error) {
	all := n.list()
	return raft.SnapshotFunc(func(w io.Writer) error {
		n.brake.onPersist()
		return binary.Write(w, binary.BigEndian, all)
	}), nil
}

func (n *numbers) Restore(r io.ReadCloser) error {
	state, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	n.beforeRestore()
	n.brake.onApply()
	n.mu.Lock()
	defer n.mu.Unlock()
	n.all = make([]uint64, len(state)/8)
	_, err = binary.Decode(state, binary.BigEndian, n.all)
	return err
}

// records is what a service's log store has on its disk. Of a command's zeros it keeps only the
// length.
type records struct {
	raft.StableStore

	mu      sync.Mutex
	entries map[uint64]record
	bytes   int64 // the sum of the entries' sizes
}

type record struct {
	entry raft.Log
	size  int // the length of the entry's Data with the zeros
}

func newRecords() *records {
	return &records{StableStore: raft.NewInmemStore(), entries: map[uint64]record{}}
}

func (r *records) size() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.bytes
}

// logStore is the records as one process sees them. It has none of the optional interfaces.
type logStore struct {
	*records
	brake brake
}

var errKilled = errors.New("the process was killed")

// write changes the records once the disk has written so many bytes.
func (s logStore) write(bytes int, change func() error) error {
	s.brake.onWrite(bytes)
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.brake.killed:
		return errKilled
	default:
		return change()
	}
}

func (s logStore) Set(key, value []byte) error {
	return s.write(len(value), func() error { return s.StableStore.Set(key, value) })
}

func (s logStore) SetUint64(key []byte, value uint64) error {
	return s.write(8, func() error { return s.StableStore.SetUint64(key, value) })
}

func (s logStore) StoreLog(entry *raft.Log) error { return s.StoreLogs([]*raft.Log{entry}) }

func (s logStore) StoreLogs(entries []*raft.Log) error {
	size := 0
	for _, e := range entries {
		size += len(e.Data)
	}
	return s.write(size, func() error {
		for _, e := range entries {
			kept := record{*e, len(e.Data)}
			if e.Type == raft.LogCommand {
				kept.entry.Data = nil
			}
			kept.entry.Data, kept.entry.Extensions = bytes.Clone(kept.entry.Data), bytes.Clone(e.Extensions)
			s.bytes += int64(kept.size - s.entries[e.Index].size)
			s.entries[e.Index] = kept
		}
		return nil
	})
}

func (s logStore) DeleteRange(first, last uint64) error {
	return s.write(0, func() error {
		for index, kept := range s.entries {
			if first <= index && index <= last {
				s.bytes -= int64(kept.size)
				delete(s.entries, index)
			}
		}
		return nil
	})
}

func (s logStore) GetLog(index uint64, entry *raft.Log) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	kept, ok := s.entries[index]
	if !ok {
		return raft.ErrLogNotFound
	}
	*entry = kept.entry
	entry.Data = make([]byte, kept.size)
	copy(entry.Data, kept.entry.Data)
	return nil
}

func (s logStore) FirstIndex() (uint64, error) { return s.index(slices.Min), nil }
func (s logStore) LastIndex() (uint64, error)  { return s.index(slices.Max), nil }

// index picks one of the stored indexes, or returns 0 if there is none.
func (s logStore) index(pick func([]uint64) uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.entries) == 0 {
		return 0
	}
	return pick(slices.Collect(maps.Keys(s.entries)))
}
