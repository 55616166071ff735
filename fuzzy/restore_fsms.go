package fuzzy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file has the FSMs that the random restore scenarios use.

const (
	// foreignState is a prefix of a snapshot's data. Every FSM refuses to restore a snapshot that
	// starts with it.
	foreignState = "!"

	// restoreTime is how long an FSM sleeps before and after it replaces its state, so that every
	// restore takes some virtual time. A client, in contrast, reads the state at the very instant
	// at which ReadIndex or WaitApplied returns. The client therefore never sees the result of a
	// restore that began after that call returned.
	restoreTime = time.Millisecond
)

var (
	keyImage   = []byte("the FSM's file")
	errRefused = errors.New("the FSM refuses the snapshot")
)

// image is the content of a ledger FSM. Meta is kept up to date only by the FSMs that save their
// state to a file.
type image struct {
	State string
	Meta  raft.SnapshotMeta
}

// ledger is a plain FSM, on which the other FSMs are built. Its state is a sequence of words, each
// followed by a comma. A command appends one word, and the response is the new state. Each start of
// a server gets a new ledger.
type ledger struct {
	// file stores the state on the server's disk, and shares that disk's latency and crashes.
	file raft.StableStore

	reached func(event)   // called at each step of a restore
	check   func(string)  // called with each new state
	turn    chan struct{} // a lock for changes; waiting for a sync.Mutex would stop virtual time

	now, saved  atomic.Pointer[image]
	refusesNext atomic.Bool // the next restore fails, although its snapshot is good
	hasRefused  atomic.Bool
}

// openLedger returns a ledger with the content of its file, or an empty one.
func openLedger(file raft.StableStore, reached func(event), check func(string)) (*ledger, error) {
	l := &ledger{file: file, reached: reached, check: check, turn: make(chan struct{}, 1)}
	content := new(image)
	l.now.Store(content)
	l.saved.Store(content)
	if data, _ := file.Get(keyImage); data != nil { // an error means that the key is missing
		return l, json.Unmarshal(data, content)
	}
	return l, nil
}

func (l *ledger) state() string { return l.now.Load().State }

// Logs returns the words of the state.
func (l *ledger) Logs() [][]byte {
	return bytes.FieldsFunc([]byte(l.state()), func(r rune) bool { return r == ',' })
}

// hasCrashed reports whether the server has had a simulated power failure. Its goroutines may still
// return results afterwards, and those results must not reach a client.
func (l *ledger) hasCrashed() bool {
	_, err := l.file.Get(keyImage)
	return errors.Is(err, rafttest.ErrCrashed)
}

// change applies edit to the ledger's content, and returns the new state. If saves is set, it also
// writes the content to the ledger's file.
func (l *ledger) change(saves bool, edit func(*image)) string {
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	next := *l.now.Load()
	edit(&next)
	l.check(next.State)
	if saves {
		data, _ := json.Marshal(next)          // an image has only strings and numbers
		if l.file.Set(keyImage, data) == nil { // Set fails only after a simulated crash
			l.saved.Store(&next)
		}
	}
	l.now.Store(&next)
	return next.State
}

// replace restores a snapshot. It returns errRefused if the snapshot starts with foreignState, or
// if refusesNext is set.
func (l *ledger) replace(r io.ReadCloser, saves bool, at raft.SnapshotMeta) error {
	defer r.Close()
	l.reached(lostRestoring)
	time.Sleep(restoreTime)
	state, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if l.refusesNext.Swap(false) || strings.HasPrefix(string(state), foreignState) {
		l.hasRefused.Store(true)
		return errRefused
	}
	l.change(saves, func(i *image) { *i = image{string(state), at} })
	time.Sleep(restoreTime)
	l.reached(lostRestored)
	return nil
}

func (l *ledger) Apply(e *raft.Log) any {
	return l.change(false, func(i *image) { i.State += string(e.Data) })
}

func (l *ledger) Snapshot() (raft.FSMSnapshot, error) { return writing(l.state()), nil }

// Digest uses the state itself as the digest. The returned function is slow on purpose, so that a
// restore can arrive while the digest is being computed.
func (l *ledger) Digest() (string, func(context.Context) ([]byte, error)) {
	state := l.state()
	return "ledger/1", func(ctx context.Context) ([]byte, error) {
		select {
		case <-time.After(20 * restoreTime):
			return []byte(state), nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Restore deliberately corrupts the FSM's state if the snapshot cannot be restored.
func (l *ledger) Restore(r io.ReadCloser) error {
	err := l.replace(r, false, raft.SnapshotMeta{})
	if err != nil {
		l.change(false, func(i *image) { i.State = "a damaged," })
	}
	return err
}

// persister is an FSMSnapshot that holds no resources.
type persister func(raft.SnapshotSink) error

func (p persister) Persist(sink raft.SnapshotSink) error { return p(sink) }
func (persister) Release()                               {}

func writing(content string) persister {
	return func(sink raft.SnapshotSink) error {
		_, err := io.WriteString(sink, content)
		return err
	}
}

// durableLedger is a [raft.DurableFSM] that saves its state to disk whenever it applies an entry
// whose index is a multiple of three.
type durableLedger struct{ *ledger }

func (l durableLedger) Apply(e *raft.Log) any {
	return l.change(e.Index%3 == 0, func(i *image) {
		i.State, i.Meta.Index, i.Meta.Term = i.State+string(e.Data), e.Index, e.Term
	})
}

func (l durableLedger) LastDurable() (index, term uint64, err error) {
	meta := l.saved.Load().Meta
	return meta.Index, meta.Term, nil
}

func (l durableLedger) RestoreAt(r io.ReadCloser, index, term uint64) error {
	return l.replace(r, true, raft.SnapshotMeta{Index: index, Term: term})
}
