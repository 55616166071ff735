package main

import (
	"fmt"
	"sync"
	"time"
)

// A batch holds the client calls that are sent in one message (a frame) and written with one flush.
type batch struct {
	number   int // Batches are numbered from 1.
	frame    []byte
	calls    int
	previous *batch

	// The wait ends when the leader has sent and flushed the frame, or has failed.
	stored sync.WaitGroup

	applied sync.WaitGroup // The wait ends when the leader has applied the commands, or has failed.
	err     error          // Read this error only after applied.Wait has returned.
}

// A leader collects client calls into batches and commits the batches. The client whose call fills
// a batch commits that batch on its own goroutine, so a lone client never waits for another
// goroutine.
type leader struct {
	*node
	followers [2]socket
	stopping  chan struct{}
	watcher   sync.WaitGroup

	// The mutex guards the fields of this block.
	mu       sync.Mutex
	open     *batch
	inFlight int      // This many batches are being committed.
	buffers  [][]byte // These buffers are free for new frames.

	// These fields need no lock, because batches are committed in order and only one batch uses the
	// fields at a time.
	acked [2]int // Each follower has acknowledged this many frames.
	acks  [256]byte
}

func startLeader(n *node, followers [2]socket) *leader {
	l := &leader{node: n, followers: followers, stopping: make(chan struct{}), open: new(batch)}
	l.openBatch()
	l.watcher.Go(l.commitStalledBatches)
	return l
}

// stop ends the leader's goroutine. No call may be in progress.
func (l *leader) stop() {
	close(l.stopping)
	l.watcher.Wait()
}

// openBatch replaces the open batch with an empty one. The caller holds l.mu.
func (l *leader) openBatch() {
	if len(l.buffers) == 0 {
		l.buffers = append(l.buffers, newBuffer(l.FrameSize))
	}
	last := len(l.buffers) - 1
	l.open = &batch{number: l.open.number + 1, frame: l.buffers[last][:frameHeader], previous: l.open}
	l.buffers = l.buffers[:last]
	l.open.stored.Add(1)
	l.open.applied.Add(1)
}

// propose returns when the leader and a follower have flushed the command and the leader has
// applied it.
func (l *leader) propose(command []byte) error {
	l.mu.Lock()
	b := l.open
	b.frame = appendCommand(b.frame, command)
	if b.calls++; b.calls == l.BatchSize {
		l.commitOpenBatch()
	}
	l.mu.Unlock()
	b.applied.Wait()
	return b.err
}

// commitStalledBatches commits the open batch if no call has joined it for a while. The clients
// stop one by one at the end of a run, so their last batch may never become full.
func (l *leader) commitStalledBatches() {
	ticker := time.NewTicker(20 * time.Millisecond)
	defer ticker.Stop()
	var number, calls int
	for {
		select {
		case <-l.stopping:
			return
		case <-ticker.C:
		}
		l.mu.Lock()
		if b := l.open; b.number == number && b.calls == calls && calls > 0 && l.inFlight == 0 {
			l.commitOpenBatch()
		}
		number, calls = l.open.number, l.open.calls
		l.mu.Unlock()
	}
}

// commitOpenBatch commits the open batch and wakes its clients. The caller holds l.mu.
// commitOpenBatch releases l.mu during the commit, so that the next batch can fill.
func (l *leader) commitOpenBatch() {
	b := l.open
	l.openBatch()
	l.inFlight++
	l.mu.Unlock()

	fillHeader(b.frame)
	b.previous.stored.Wait()
	b.err = l.store(b.frame)
	b.stored.Done()

	b.previous.applied.Wait()
	if b.err == nil {
		b.err = b.previous.err
	}
	if b.err == nil {
		b.err = l.awaitAck(b.number)
	}
	if b.err == nil {
		applyFrames(b.frame, l.machine)
	}
	b.previous = nil // Otherwise the chain would keep all batches in memory.
	b.applied.Done()

	l.mu.Lock()
	l.inFlight--
	l.buffers = append(l.buffers, b.frame)
}

// store sends a frame to the followers and flushes it to the leader's disk.
func (l *leader) store(frame []byte) error {
	for _, follower := range l.followers {
		if err := follower.write(frame); err != nil {
			return fmt.Errorf("sending a frame to a follower: %w", err)
		}
	}
	return l.disk.flush(frame)
}

// awaitAck waits until at least one follower has acknowledged the batch with the given number.
func (l *leader) awaitAck(number int) error {
	for max(l.acked[0], l.acked[1]) < number {
		ready, err := readable(l.followers)
		if err != nil {
			return err
		}
		for i, follower := range l.followers {
			if !ready[i] {
				continue
			}
			n, err := follower.read(l.acks[:])
			if err != nil {
				return fmt.Errorf("waiting for a follower's acknowledgement: %w", err)
			}
			l.acked[i] += n
		}
	}
	return nil
}
