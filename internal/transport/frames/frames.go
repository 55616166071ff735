// Package frames lets many goroutines send messages over one connection without blocking on the
// connection. Each goroutine encodes its message into a [Frame] and puts the frame into the
// connection's [Queue]. A single goroutine writes all queued frames together.
package frames

import (
	"bufio"
	"bytes"
	"runtime"
	"sync"
)

// Frame is one encoded message.
type Frame struct {
	// Urgent makes the frame overtake ordinary frames that are queued for the connection.
	Urgent bool

	// Owner can cancel the frame just before it is written, and is notified afterwards. It may be
	// nil.
	Owner Owner

	data bytes.Buffer
	next *Frame
}

// Owner lets the sender of a queued message cancel it just before it is written, and learn when the
// write has ended. The Queue calls its methods on the goroutine that writes.
type Owner interface {
	// Begin is called just before a queued frame is written. If it returns false the frame is
	// dropped.
	Begin() bool

	// Written tells the sender that the frame has been passed to the connection's buffered writer,
	// even if that write failed.
	Written()
}

var (
	unused   = sync.Pool{New: func() any { return new(Frame) }}
	encoders = sync.Pool{New: func() any { return bufio.NewWriter(nil) }}
)

// maxReused is the capacity in bytes of the largest message buffer that is returned to the pool for
// reuse.
const maxReused = 2 << 20

// Encode calls write and returns its output as a frame, ready to be queued.
func Encode(write func(*bufio.Writer)) *Frame {
	f, w := unused.Get().(*Frame), encoders.Get().(*bufio.Writer)
	w.Reset(&f.data)
	write(w)
	_ = w.Flush() // a bytes.Buffer does not fail
	w.Reset(nil)
	encoders.Put(w)
	return f
}

func (f *Frame) release() {
	if f.data.Cap() <= maxReused {
		f.data.Reset()
		f.Urgent, f.Owner, f.next = false, nil, nil
		unused.Put(f)
	}
}

// list is a first-in, first-out list of frames.
type list struct{ first, last *Frame }

func (l *list) push(f *Frame) {
	if l.first == nil {
		l.first = f
	} else {
		l.last.next = f
	}
	l.last = f
}

func (l *list) pop() *Frame {
	f := l.first
	if f != nil {
		l.first = f.next
	}
	if l.first == nil {
		l.last = nil
	}
	return f
}

// Queue holds the frames that wait for a connection. It has no limit: its users bound what they put
// in.
type Queue struct {
	filled chan struct{} // signals that a frame has been queued; capacity 1

	mu             sync.Mutex
	urgent, others list
}

// NewQueue returns an empty queue.
func NewQueue() *Queue { return &Queue{filled: make(chan struct{}, 1)} }

// Put queues an encoded message for writing to the connection, and takes ownership of it. Frames of
// equal urgency keep their order.
func (q *Queue) Put(f *Frame) {
	q.mu.Lock()
	if f.Urgent {
		q.urgent.push(f)
	} else {
		q.others.push(f)
	}
	q.mu.Unlock()
	select {
	case q.filled <- struct{}{}:
	default:
	}
}

func (q *Queue) take() *Frame {
	q.mu.Lock()
	defer q.mu.Unlock()
	if f := q.urgent.pop(); f != nil {
		return f
	}
	return q.others.pop()
}

// Run writes frames to w until that fails or stop is closed. It flushes whenever the queue is
// empty.
func (q *Queue) Run(w *bufio.Writer, stop <-chan struct{}) error {
	for {
		select {
		case <-q.filled:
		case <-stop:
			return nil
		}
		// Let other senders queue their frames first, so that one system call writes them all.
		runtime.Gosched()
		for f := q.take(); f != nil; f = q.take() {
			if err := f.writeTo(w); err != nil {
				return err
			}
			f.release()
		}
		if err := w.Flush(); err != nil {
			return err
		}
	}
}

func (f *Frame) writeTo(w *bufio.Writer) error {
	if f.Owner != nil {
		if !f.Owner.Begin() {
			return nil
		}
		defer f.Owner.Written()
	}
	_, err := w.Write(f.data.Bytes())
	return err
}
