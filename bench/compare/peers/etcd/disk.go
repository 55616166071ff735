package main

import (
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// A disk runs the goroutine that etcd's raft library refers to as the "append thread". The
// goroutine saves entries and the hard state, and then delivers the responses. All append requests
// that arrive during one save are written together by the next save.
type disk struct {
	appends *mailbox[*raftpb.Message]
	deliver func(...*raftpb.Message)
	memory  *raft.MemoryStorage
	flushes atomic.Uint64

	// Only the goroutine of run uses these fields.
	log     *wal.WAL
	state   *raftpb.HardState // This is the hard state that was saved last.
	entries []*raftpb.Entry   // This buffer collects the entries of one save.
}

// createDisk creates a WAL in dir and an in-memory log. Both begin immediately after the given
// snapshot.
func createDisk(dir string, start *raftpb.Snapshot, deliver func(...*raftpb.Message)) (*disk, error) {
	log, err := wal.Create(zap.NewNop(), dir, nil)
	if err != nil {
		return nil, fmt.Errorf("create the WAL: %w", err)
	}
	at := start.Metadata
	mark := &walpb.Snapshot{Index: at.Index, Term: at.Term, ConfState: at.ConfState}
	state := &raftpb.HardState{Term: at.Term, Commit: at.Index}
	memory := raft.NewMemoryStorage()
	for _, step := range []func() error{
		func() error { return log.SaveSnapshot(mark) },
		func() error { return log.Save(state, nil) },
		func() error { return memory.ApplySnapshot(start) },
		func() error { return memory.SetHardState(state) },
	} {
		if err := step(); err != nil {
			return nil, fmt.Errorf("write the beginning of the log: %w", err)
		}
	}
	return &disk{
		appends: newMailbox[*raftpb.Message](),
		deliver: deliver,
		memory:  memory,
		log:     log,
		state:   state,
	}, nil
}

// run saves incoming appends until stopping is closed.
func (d *disk) run(stopping <-chan struct{}) error {
	var appends []*raftpb.Message
	for {
		select {
		case <-stopping:
			return nil
		case <-d.appends.ready:
		}
		appends = d.appends.take(appends)
		if err := d.handle(appends); err != nil {
			return err
		}
	}
}

// handle saves all given appends together, and then delivers their responses.
func (d *disk) handle(appends []*raftpb.Message) error {
	if err := d.save(appends); err != nil {
		return err
	}
	for i := range appends {
		d.deliver(appends[i].Responses...)
	}
	return nil
}

func (d *disk) save(appends []*raftpb.Message) error {
	state, entries := new(raftpb.HardState), d.entries[:0]
	for i := range appends {
		m := appends[i]
		if changed := (&raftpb.HardState{Term: m.Term, Vote: m.Vote, Commit: m.Commit}); !raft.IsEmptyHardState(changed) {
			state = changed
		}
		// In the WAL a later entry replaces an earlier one with the same index.
		entries = append(entries, m.Entries...)
	}
	if err := d.saveOnce(state, entries); err != nil {
		return fmt.Errorf("save: %w", err)
	}
	for i := range appends {
		if err := d.memory.Append(appends[i].Entries); err != nil {
			return fmt.Errorf("append: %w", err)
		}
	}
	clear(entries)
	d.entries = entries
	return nil
}

// saveOnce writes to the WAL and counts the flush. A change of only the commit index needs no
// flush.
func (d *disk) saveOnce(state *raftpb.HardState, entries []*raftpb.Entry) error {
	if raft.IsEmptyHardState(state) && len(entries) == 0 {
		return nil
	}
	if raft.MustSync(state, d.state, len(entries)) {
		d.flushes.Add(1)
	}
	if !raft.IsEmptyHardState(state) {
		d.state = state
	}
	return d.log.Save(state, entries)
}

func (d *disk) close() error {
	if err := d.log.Close(); err != nil {
		return fmt.Errorf("close the WAL: %w", err)
	}
	return nil
}
