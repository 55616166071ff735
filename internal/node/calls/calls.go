// Package calls tracks a node's calls into the service's FSM and stores. A service may close those
// once Shutdown has succeeded, so Shutdown must know of every call, and none may begin afterwards.
package calls

import (
	"io"
	"sync"
)

// Kind says what a call does.
type Kind int

const (
	Write Kind = iota
	FSM
	SnapshotWrite
	Digest
	Read
)

var names = [...]string{
	Write:         "a write to the stores",
	FSM:           "a call of the FSM",
	SnapshotWrite: "a snapshot being stored",
	Digest:        "a digest of the FSM",
	Read:          "a read from the stores",
}

// A Tracker counts the running calls. Its zero value is ready, and any goroutine may use it.
type Tracker struct {
	mu       sync.Mutex
	running  [len(names)]int
	idle     chan struct{} // closed when the last call ends; nil unless Wait is waiting
	isClosed bool
}

// Begin counts a call until End. It is for work that was decided on before the node stopped.
func (t *Tracker) Begin(k Kind) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running[k]++
}

// End ends a call that Begin has counted.
func (t *Tracker) End(k Kind) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running[k]--; t.idle != nil && t.isIdle() {
		close(t.idle)
		t.idle = nil
	}
}

func (t *Tracker) isIdle() bool { return t.running == [len(names)]int{} }

// Do runs a call, and counts it meanwhile. After Close it does nothing, and returns false.
func (t *Tracker) Do(k Kind, call func()) bool {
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
func (t *Tracker) Wait() {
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
func (t *Tracker) Close() (running []string) {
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
func (t *Tracker) Apart(k Kind, source io.Reader) io.Reader { return apartReader{source, t, k} }

type apartReader struct {
	source  io.Reader
	tracker *Tracker
	kind    Kind
}

func (r apartReader) Read(b []byte) (int, error) {
	r.tracker.End(r.kind)
	defer r.tracker.Begin(r.kind)
	return r.source.Read(b)
}

// Stream counts an open snapshot as a read until it is closed. It closes the snapshot itself once
// stopping is closed, because the reader may be waiting for a peer. Reads then fail with errStopped.
func (t *Tracker) Stream(source io.ReadCloser, stopping <-chan struct{}, errStopped error) io.ReadCloser {
	s := &stream{source: source, errStopped: errStopped, turn: make(chan struct{}, 1), closed: make(chan struct{}), tracker: t}
	t.Begin(Read)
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
	tracker    *Tracker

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
		defer s.tracker.End(Read)
		close(s.closed)
		err = s.source.Close()
	})
	return err
}
