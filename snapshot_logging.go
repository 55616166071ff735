package raft

import "github.com/hashicorp/go-hclog"

// This file writes the log lines of this server's own snapshots and compactions. Those are the only
// lines of a healthy cluster, and a logger blocks while nobody reads its output. So the main loop
// leaves them to a goroutine: the snapshots then wait for the logger, and the writes go on.
//
// No line is dropped. A snapshot's future completes only after its lines are written, and the next
// snapshot begins only then, which also limits the number of lines that wait.

// snapshotLogQueue queues those lines. The main loop owns it.
type snapshotLogQueue struct {
	*environment
	lines          []func() // each call writes one line
	isWriting      bool     // a goroutine writes the earlier lines
	waiting        []func() // the functions that were passed to whenWritten
	hasNodeStopped bool
}

// snapshotLoggedEvent reports that a goroutine has written the queued lines.
type snapshotLoggedEvent struct{}

// queuingLogger passes the lines of Info, Warn and Error to a snapshotLogQueue. The other methods,
// such as Debug, would bypass the queue, and are not used for these messages.
type queuingLogger struct {
	hclog.Logger
	log *snapshotLogQueue
}

func (l queuingLogger) Info(text string, args ...any)  { l.queue(hclog.Logger.Info, text, args) }
func (l queuingLogger) Warn(text string, args ...any)  { l.queue(hclog.Logger.Warn, text, args) }
func (l queuingLogger) Error(text string, args ...any) { l.queue(hclog.Logger.Error, text, args) }

// queue adds a line. write is the logger's method for the line's level.
func (l queuingLogger) queue(write func(hclog.Logger, string, ...any), text string, args []any) {
	l.log.lines = append(l.log.lines, func() { write(l.Logger, text, args...) })
}

// isBusy reports whether any log line has yet to be written.
func (s *snapshotLogQueue) isBusy() bool { return s.isWriting || len(s.lines) > 0 }

// whenWritten calls f in the main loop once all queued log lines are written, or the node ends.
func (s *snapshotLogQueue) whenWritten(f func()) {
	if s.isBusy() && !s.hasNodeStopped {
		s.waiting = append(s.waiting, f)
	} else {
		f()
	}
}

// flush starts a goroutine that writes the queued log lines. It does nothing while earlier ones are
// still being written, unless the node has stopped.
func (s *snapshotLogQueue) flush() {
	if len(s.lines) == 0 || s.isWriting && !s.hasNodeStopped {
		return
	}
	lines := s.lines
	s.lines, s.isWriting = nil, true
	s.spawn(func() {
		for _, write := range lines {
			write()
		}
		s.deliver(snapshotLoggedEvent{})
	})
}

// handleLogged notes that the goroutine has written its log lines, and runs the functions that have
// waited for that.
func (s *snapshotLogQueue) handleLogged() {
	s.isWriting = false
	s.runWaiting()
}

// end starts a goroutine for the remaining lines, and runs the waiting functions at once, because a
// blocked logger must not hold up a shutdown.
func (s *snapshotLogQueue) end() {
	s.hasNodeStopped = true
	s.flush()
	s.runWaiting()
}

// runWaiting runs the functions that were passed to whenWritten, unless they must wait for further
// log lines.
func (s *snapshotLogQueue) runWaiting() {
	waiting := s.waiting
	s.waiting = nil
	for _, f := range waiting {
		s.whenWritten(f)
	}
}
