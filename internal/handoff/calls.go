package handoff

import (
	"io"
	"sync"
)

// This file tracks a node's calls into the service's FSM and stores. A service may close those
// once Shutdown has succeeded, so Shutdown must know of every call, and none may begin afterwards.

// CallKind says what a call does.
type CallKind int

const (
	CallWrite CallKind = iota
	CallFSM
	CallSnapshotWrite
	CallDigest
	CallRead
)

var names = [...]string{
	CallWrite:         "a write to the stores",
	CallFSM:           "a call of the FSM",
	CallSnapshotWrite: "a snapshot being stored",
	CallDigest:        "a digest of the FSM",
	CallRead:          "a read from the stores",
}

// A CallTracker counts the running calls. Its zero value is ready, and any goroutine may use it.
type CallTracker struct {
	mu       sync.Mutex
	running  [len(names)]int
	idle     chan struct{} // closed when the last call ends; nil unless Wait is waiting
	isClosed bool
}

// Begin counts a call until End. It is for work that was decided on before the node stopped.
func (t *CallTracker) Begin(k CallKind) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running[k]++
}

// End ends a call that Begin has counted.
func (t *CallTracker) End(k CallKind) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running[k]--; t.idle != nil && t.isIdle() {
		close(t.idle)
		t.idle = nil
	}
}

func (t *CallTracker) isIdle() bool { return t.running == [len(names)]int{} }

// Do runs a call, and counts it meanwhile. After Close it does nothing, and returns false.
func (t *CallTracker) Do(k CallKind, call func()) bool {
	t.mu.Lock()
	if t.isClosed {
		t.mu.Unlock()
		return false
	}
	t.running[k]++
	t.mu.Unlock()
	defer t.End(k)
	call()
	return true
}

// Wait waits until no call is running, and then refuses further ones, as Close does. Only one
// goroutine may call it.
func (t *CallTracker) Wait() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.isClosed = true; !t.isIdle(); t.mu.Lock() {
		idle := make(chan struct{})
		t.idle = idle
		t.mu.Unlock()
		<-idle
	}
}

// Close makes Do refuse further calls, and names those that are still running.
func (t *CallTracker) Close() (running []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isClosed = true
	for k, n := range t.running {
		if n > 0 {
			running = append(running, names[k])
		}
	}
	return running
}

// Apart returns a reader for a counted worker, which does not count while it waits for source.
func (t *CallTracker) Apart(k CallKind, source io.Reader) io.Reader { return apartReader{source, t, k} }

type apartReader struct {
	source  io.Reader
	tracker *CallTracker
	kind    CallKind
}

func (r apartReader) Read(b []byte) (int, error) {
	r.tracker.End(r.kind)
	defer r.tracker.Begin(r.kind)
	return r.source.Read(b)
}

// Stream counts an open snapshot as a read until it is closed. It closes the snapshot itself once
// stopping is closed, because the reader may be waiting for a peer. Reads then fail with errStopped.
func (t *CallTracker) Stream(source io.ReadCloser, stopping <-chan struct{}, errStopped error) io.ReadCloser {
	s := &stream{source: source, errStopped: errStopped, turn: make(chan struct{}, 1), closed: make(chan struct{}), tracker: t}
	t.Begin(CallRead)
	go func() {
		select {
		case <-stopping:
			_ = s.Close() // nothing was written
		case <-s.closed:
		}
	}()
	return s
}

type stream struct {
	source     io.ReadCloser
	errStopped error
	tracker    *CallTracker

	// turn is held during each call of the source. Unlike a mutex, a channel lets testing/synctest
	// advance its clock.
	turn   chan struct{}
	closed chan struct{}
}

// use calls f in its turn, unless the stream is closed.
func (s *stream) use(f func()) {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	select {
	case <-s.closed:
	default:
		f()
	}
}

func (s *stream) Read(b []byte) (n int, err error) {
	err = s.errStopped
	s.use(func() { n, err = s.source.Read(b) })
	return n, err
}

func (s *stream) Close() (err error) {
	s.use(func() {
		defer s.tracker.End(CallRead)
		close(s.closed)
		err = s.source.Close()
	})
	return err
}
