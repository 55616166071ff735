package transport

import (
	"bufio"
	"bytes"
	"math/bits"
	"runtime"
	"sync"
)

// This file lets many goroutines send messages over one connection without blocking on the
// connection. Each goroutine encodes its message into a [Frame] and puts the frame into the
// connection's [frameQueue]. A single goroutine writes all queued frames together.

// Frame is one encoded message.
type Frame struct {
	// Urgent makes the frame overtake ordinary frames that are queued for the connection.
	Urgent bool

	// Owner can cancel the frame just before it is written, and is notified afterwards. It may be
	// nil.
	Owner frameOwner

	// Flushed, if not nil, is called once the frame has been flushed to the connection.
	Flushed func()

	data []byte
	next *Frame
}

// frameOwner lets the sender of a queued message cancel it just before it is written, and learn when the
// write has ended. The Queue calls its methods on the goroutine that writes.
type frameOwner interface {
	// Begin is called just before a queued frame is written. If it returns false the frame is
	// dropped.
	Begin() bool

	// Written tells the sender that the frame has been passed to the connection's buffered writer,
	// even if that write failed.
	Written()
}

// The buffers of frames are reused if they have from 1<<minClass to 1<<maxClass bytes.
const minClass, maxClass = 8, 21

// unused has a pool for each power of two. With a single pool, each of thousands of small frames
// in the queue would come to hold a buffer that once carried a large message.
var unused [maxClass + 1]sync.Pool

func classOf(size int) int { return max(bits.Len(uint(max(size, 1)-1)), minClass) }

// encoder collects a message until its size is known.
type encoder struct {
	w       *bufio.Writer
	message bytes.Buffer
}

var encoders = sync.Pool{New: func() any {
	e := new(encoder)
	e.w = bufio.NewWriter(&e.message)
	return e
}}

// encodeFrame calls write and returns its output as a frame, ready to be queued.
func encodeFrame(write func(*bufio.Writer)) *Frame {
	e := encoders.Get().(*encoder)
	write(e.w)
	_ = e.w.Flush() // a bytes.Buffer does not fail
	class := classOf(e.message.Len())
	if class > maxClass {
		return &Frame{data: e.message.Bytes()}
	}
	f, ok := unused[class].Get().(*Frame)
	if !ok {
		f = &Frame{data: make([]byte, 0, 1<<class)}
	}
	f.data = append(f.data, e.message.Bytes()...)
	e.message.Reset()
	encoders.Put(e)
	return f
}

func (f *Frame) release() {
	if class := classOf(cap(f.data)); class <= maxClass {
		*f = Frame{data: f.data[:0]}
		unused[class].Put(f)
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

// frameQueue holds the frames that wait for a connection. It has no limit: its users bound what they put
// in.
type frameQueue struct {
	filled chan struct{} // signals that a frame has been queued; capacity 1

	mu             sync.Mutex
	urgent, others list
}

// newFrameQueue returns an empty queue.
func newFrameQueue() *frameQueue { return &frameQueue{filled: make(chan struct{}, 1)} }

// Put queues an encoded message for writing to the connection, and takes ownership of it. Frames of
// equal urgency keep their order.
func (q *frameQueue) Put(f *Frame) {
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

func (q *frameQueue) take() *Frame {
	q.mu.Lock()
	defer q.mu.Unlock()
	if f := q.urgent.pop(); f != nil {
		return f
	}
	return q.others.pop()
}

// Run writes frames to w until that fails or stop is closed. It flushes whenever the queue is
// empty.
func (q *frameQueue) Run(w *bufio.Writer, stop <-chan struct{}) error {
	var unflushed []func()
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
			if f.Flushed != nil {
				unflushed = append(unflushed, f.Flushed)
			}
			f.release()
		}
		if err := w.Flush(); err != nil {
			return err
		}
		for _, flushed := range unflushed {
			flushed()
		}
		clear(unflushed)
		unflushed = unflushed[:0]
	}
}

func (f *Frame) writeTo(w *bufio.Writer) error {
	if f.Owner != nil {
		if !f.Owner.Begin() {
			return nil
		}
		defer f.Owner.Written()
	}
	_, err := w.Write(f.data)
	return err
}
