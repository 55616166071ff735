package raftadmin

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/handoff"
	"github.com/hashicorp/raft/raftadmin/internal/words"
)

// This file gives up a client that stops reading its response, or sending its request. Only the
// time within a read or a write counts, so the server may pause for as long as it needs.
//
// Deadlines alone would not do. A middleware may hide them, and in HTTP/2 they end no write while
// the client reads nothing from the whole connection. So each read and write runs on a goroutine
// and a buffer of its own, and the route can leave it behind, and free its snapshot.

const (
	// stallTimeout is how long a client may take for a step.
	stallTimeout = 10 * time.Minute

	// stallStep is the most bytes that one read or write carries.
	stallStep = 16 << 10
)

var errClientStalled = fmt.Errorf("the client has made no progress for %s", words.FormatDuration(stallTimeout))

// watchClient calls serve with a response and a request's body that fail once the client has
// stalled. It then ends the read or the write, as far as the ResponseWriter allows.
func watchClient(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
	out, in := &watchedResponse{ResponseWriter: w}, &watchedBody{ReadCloser: r.Body}
	defer func() {
		past := time.Unix(1, 0)
		if in.isStalled.Load() && http.NewResponseController(w).SetReadDeadline(past) == nil {
			in.running.Wait() // if the HTTP server interrupted the read, it would clear the deadline
		}
		if out.isStalled.Load() {
			setDeadlines(w, past) // in HTTP/1, a write may be waiting for the rest of the body
			out.running.Wait()    // a ResponseWriter must not be used after its handler has returned
			breakOff(w)
			panic(http.ErrAbortHandler)
		}
	}()
	defer in.panics.Raise()
	watched := *r
	watched.Body = in
	serve(out, &watched)
}

// stallWatch runs the reads or the writes of one request, one at a time.
type stallWatch struct {
	buffer    [stallStep]byte // belongs to the running step
	running   sync.WaitGroup
	isStalled atomic.Bool
}

// await returns the result of step, or passes on its panic. After stallTimeout it leaves step
// running, and it and all later calls return errClientStalled.
func (s *stallWatch) await(step func() (int, error)) (int, error) {
	if s.isStalled.Load() {
		return 0, errClientStalled
	}
	var n int
	var err error
	done := make(chan any, 1)
	s.running.Go(func() {
		defer func() { done <- recover() }()
		n, err = step()
	})
	select {
	case failure := <-done:
		if failure != nil {
			panic(failure)
		}
		return n, err
	case <-time.After(stallTimeout):
		s.isStalled.Store(true)
		return 0, errClientStalled
	}
}

type watchedBody struct {
	io.ReadCloser
	stallWatch
	panics handoff.PanicRelay // a restore reads on a goroutine of the node
}

func (b *watchedBody) Read(p []byte) (n int, err error) {
	defer b.panics.Catch(&err)
	size := min(len(p), stallStep)
	n, err = b.await(func() (int, error) { return b.ReadCloser.Read(b.buffer[:size]) })
	return copy(p, b.buffer[:n]), err
}

type watchedResponse struct {
	http.ResponseWriter
	stallWatch
}

func (w *watchedResponse) Write(p []byte) (written int, err error) {
	if w.isStalled.Load() {
		return 0, errClientStalled
	}
	for piece := range slices.Chunk(p, stallStep) {
		own := w.buffer[:copy(w.buffer[:], piece)]
		n, err := w.await(func() (int, error) { return w.ResponseWriter.Write(own) })
		if written += n; err != nil {
			return written, err
		}
	}
	return written, nil
}

// FlushError and Unwrap serve [http.ResponseController].
func (w *watchedResponse) FlushError() error {
	_, err := w.await(func() (int, error) { return 0, flush(w.ResponseWriter) })
	return err
}

func (w *watchedResponse) Unwrap() http.ResponseWriter { return w.ResponseWriter }
