// Package lostfiles watches whether the files of an open log keep their names. It creates nothing,
// because a missing directory may be a mount point.
package lostfiles

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/internal/vfs"
)

// Interval is the time between two checks.
const Interval = 10 * time.Second

// Watch checks a log in a goroutine of its own, because a check may block on a hung disk.
type Watch struct {
	lost atomic.Pointer[error] // nil while all files have their names

	stopping, stopped chan struct{}
}

// Start calls check in each Interval, until done or the Watch is closed. A check that fails with a
// [vfs.IsUnreadable] error changes nothing.
func Start(check func() error, done <-chan struct{}, logger hclog.Logger) *Watch {
	w := &Watch{stopping: make(chan struct{}), stopped: make(chan struct{})}
	go func() {
		defer close(w.stopped)
		for ticks := time.Tick(Interval); ; {
			select {
			case <-ticks:
				w.record(check(), logger)
			case <-done:
				return
			case <-w.stopping:
				return
			}
		}
	}()
	return w
}

func (w *Watch) record(err error, logger hclog.Logger) {
	switch {
	case vfs.IsUnreadable(err):
	case err != nil:
		if w.lost.Swap(&err) == nil {
			logger.Error("a file that the next start needs is damaged", "error", err, "hint", "keep this server running; raftctl status says what to do")
		}
	case w.lost.Swap(nil) != nil:
		logger.Info("the files of the log have their names again")
	}
}

// Err returns an error that names a lost file, or nil. It does not block.
func (w *Watch) Err() error {
	if err := w.lost.Load(); err != nil {
		return *err
	}
	return nil
}

// Close ends the checks, and waits for the current one.
func (w *Watch) Close() error {
	close(w.stopping)
	<-w.stopped
	return nil
}
