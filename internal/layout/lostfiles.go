package layout

import (
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file watches whether the files of an open log, and the snapshot that the log
// continues, keep their names. It creates nothing, because a missing directory may be a mount point.

// WatchInterval is the time between two checks.
const WatchInterval = 10 * time.Second

// closePatience limits the wait of Close for a check that hangs.
const closePatience = time.Second

// Loop repeats a check in a goroutine of its own, because a check may block on a hung disk.
type Loop struct{ stopping, stopped chan struct{} }

// Every calls check in each interval, until done or the Loop is closed. The argument of check is
// closed when the Loop is.
func Every(interval time.Duration, done <-chan struct{}, check func(stopping <-chan struct{})) *Loop {
	l := &Loop{stopping: make(chan struct{}), stopped: make(chan struct{})}
	go func() {
		defer close(l.stopped)
		for ticks := time.Tick(interval); ; {
			select {
			case <-ticks:
				check(l.stopping)
			case <-done:
				return
			case <-l.stopping:
				return
			}
		}
	}()
	return l
}

// Close ends the checks, and waits up to closePatience for the current one.
func (l *Loop) Close() error {
	close(l.stopping)
	select {
	case <-l.stopped:
	case <-time.After(closePatience):
	}
	return nil
}

// LossWatch checks the files of a log.
type LossWatch struct {
	*Loop
	lost atomic.Pointer[error] // nil while all files have their names

	isRefused bool // the system has refused the last check; owned by the goroutine
}

// WatchLosses calls check in each Interval, until done or the Watch is closed. An I/O error or a stale
// handle counts as a lost file. Any other [vfs.IsUnreadable] error is only logged.
func WatchLosses(check func() error, done <-chan struct{}, logger hclog.Logger) *LossWatch {
	w := new(LossWatch)
	w.Loop = Every(WatchInterval, done, func(<-chan struct{}) { w.record(check(), logger) })
	return w
}

func (w *LossWatch) record(err error, logger hclog.Logger) {
	if errors.Is(err, syscall.EIO) || errors.Is(err, syscall.ESTALE) {
		err = fmt.Errorf("%s: %s", health.LostLogFile, err.Error())
	}
	wasRefused := w.isRefused
	w.isRefused = vfs.IsUnreadable(err)
	switch {
	case w.isRefused:
		if !wasRefused {
			logger.Warn("failed to check that the files of the log have their names", "error", err, "hint", vfs.UnreadableAdvice(err))
		}
	case err != nil:
		if w.lost.Swap(&err) == nil {
			LogDamage(logger, err)
		}
	case w.lost.Swap(nil) != nil:
		logger.Info("the files of the log have their names again")
	}
}

// Err returns an error that names a lost file, or nil. It does not block.
func (w *LossWatch) Err() error { return loaded(&w.lost) }

func loaded(p *atomic.Pointer[error]) error {
	if err := p.Load(); err != nil {
		return *err
	}
	return nil
}

// LogDamage logs the error with which the condition FileDamaged begins.
func LogDamage(logger hclog.Logger, err error) {
	logger.Error("a file that the next start needs is damaged", "error", err, "hint", "keep this server running; raftctl status says what to do")
}
