package raft

import "github.com/hashicorp/go-hclog"

// This file writes the log lines of this server's own snapshots and compactions. Those are the only
// lines of a healthy cluster, and a logger blocks while nobody reads its output. So the main loop
// leaves them to a goroutine: the snapshots then wait for the logger, and the writes go on.
//
// No line is dropped. A snapshot's future completes only after its lines are written, and the next
// snapshot begins only then, which also limits the number of lines that wait.

// snapshotLogQueue queues the log lines about snapshots and compactions, which a goroutine writes
// so that a blocked logger cannot stop the main loop. The main loop owns it.
type snapshotLogQueue struct {
	*environment
	lines          []func() // each call writes one line
	isWriting      bool     // a goroutine writes the earlier lines
	waiting        []func() // the functions that were passed to whenWritten
	hasNodeStopped bool
}

// snapshotLoggedEvent tells the main loop that a goroutine has written the queued log messages
// about this server's snapshots, such as "snapshot complete up to". The main loop does not write
// them itself, because a logger may block. A snapshot's future, and the next snapshot, wait for
// this event.
type snapshotLoggedEvent struct{}

// queuingLogger is the logger for the main loop's messages about snapshots and compactions. A
// logger blocks while nobody reads its output, which must not stop the main loop. So Info, Warn and
// Error only queue their lines, and a goroutine of the snapshotLogQueue writes them to the embedded
// Logger. The other methods, such as Debug, would bypass the queue, and are not used for these
// messages.
type queuingLogger struct {
	hclog.Logger
	log *snapshotLogQueue
}

func (l queuingLogger) Info(text string, args ...any)  { l.queue(hclog.Logger.Info, text, args) }
func (l queuingLogger) Warn(text string, args ...any)  { l.queue(hclog.Logger.Warn, text, args) }
func (l queuingLogger) Error(text string, args ...any) { l.queue(hclog.Logger.Error, text, args) }

// queue adds a line to those that a goroutine will write later. write is the logger's method for
// the line's level.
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

// end is called when the node stops. The futures of Raft.Snapshot normally complete only after the
// snapshot's log messages are written, through the callbacks in s.waiting. A blocked logger must
// not hold up a shutdown. So end starts a goroutine for the remaining messages, and runs those
// callbacks without waiting for it.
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
