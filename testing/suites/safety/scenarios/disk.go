package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// disk holds the stores of one server. It outlives the server.
type disk struct {
	logs   *logStore
	stable *stableStore
	snaps  raft.SnapshotStore
}

func newDisk() *disk {
	return &disk{
		logs:   &logStore{LogStore: raft.NewInmemStore()},
		stable: &stableStore{values: map[string][]byte{}},
		snaps:  raft.NewInmemSnapshotStore(),
	}
}

// hook is called before each operation of a store: "store", "delete" or "get" for the log store,
// and "set" for the stable store. It may block, and an error from it fails the operation.
type hook func(operation string) error

// hooked holds a store's hook function, which can be replaced at any time.
type hooked struct {
	mu   sync.Mutex
	hook hook
}

func (h *hooked) before(hook hook) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.hook = hook
}

func (h *hooked) ask(operation string) error {
	h.mu.Lock()
	hook := h.hook
	h.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(operation)
}

// logStore is a LogStore with a hook. It hides the optional interfaces of the store that it
// wraps.
type logStore struct {
	raft.LogStore
	hooked
}

func (l *logStore) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

func (l *logStore) StoreLogs(entries []*raft.Log) error {
	if err := l.ask("store"); err != nil {
		return err
	}
	return l.LogStore.StoreLogs(entries)
}

func (l *logStore) DeleteRange(first, last uint64) error {
	if err := l.ask("delete"); err != nil {
		return err
	}
	return l.LogStore.DeleteRange(first, last)
}

func (l *logStore) GetLog(index uint64, entry *raft.Log) error {
	if err := l.ask("get"); err != nil {
		return err
	}
	return l.LogStore.GetLog(index, entry)
}

// entries returns all entries in the store.
func (l *logStore) entries() []*raft.Log {
	first, _ := l.FirstIndex()
	last, _ := l.LastIndex()
	var list []*raft.Log
	for i := first; i != 0 && i <= last; i++ {
		entry := new(raft.Log)
		if l.LogStore.GetLog(i, entry) == nil {
			list = append(list, entry)
		}
	}
	return list
}

// stableStore is an in-memory StableStore with a hook on its writes.
type stableStore struct {
	hooked
	mu     sync.Mutex
	values map[string][]byte

	onlyKeys []string // if set, the store refuses all other keys
}

func (s *stableStore) checkKey(key []byte) error {
	if s.onlyKeys != nil && !slices.Contains(s.onlyKeys, string(key)) {
		return fmt.Errorf("unknown key %q", key)
	}
	return nil
}

func (s *stableStore) Set(key, value []byte) error {
	if err := s.checkKey(key); err != nil {
		return err
	}
	if err := s.ask("set"); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.values[string(key)] = append([]byte(nil), value...)
	return nil
}

func (s *stableStore) Get(key []byte) ([]byte, error) {
	if err := s.checkKey(key); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	v, ok := s.values[string(key)]
	if !ok {
		return nil, errors.New("not found")
	}
	return append([]byte(nil), v...), nil
}

func (s *stableStore) SetUint64(key []byte, v uint64) error {
	return s.Set(key, binary.BigEndian.AppendUint64(nil, v))
}

func (s *stableStore) GetUint64(key []byte) (uint64, error) {
	v, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(v), nil
}

// term returns the term on disk, 0 if there is none.
func (s *stableStore) term() uint64 {
	t, _ := s.GetUint64([]byte("CurrentTerm"))
	return t
}

// hasVoted reports whether the stored vote is of the stored term.
func (s *stableStore) hasVoted() bool {
	term, _ := s.GetUint64([]byte("LastVoteTerm"))
	return term == s.term()
}

// reopen returns the disk without its hooks, for the next process.
func (d *disk) reopen() *disk {
	d.stable.mu.Lock()
	defer d.stable.mu.Unlock()
	return &disk{&logStore{LogStore: d.logs.LogStore}, &stableStore{values: maps.Clone(d.stable.values)}, d.snaps}
}

// copy returns a copy of the disk, as a power failure at this moment would leave it.
func (d *disk) copy() *disk {
	c := d.reopen()
	c.logs.LogStore = raft.NewInmemStore()
	if entries := d.logs.entries(); len(entries) > 0 {
		_ = c.logs.LogStore.StoreLogs(entries) // in memory: cannot fail
	}
	return c
}
