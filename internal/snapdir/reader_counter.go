package snapdir

import (
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file provides readers for the data of snapshots and backups. They count bytes, check
// the size, or stop when a context is done.

// Counter is a reader that counts the bytes read from it.
type Counter struct {
	source io.Reader
	count  atomic.Int64
	err    atomic.Pointer[error]
}

// NewCounter returns a reader that counts the bytes read from source.
func NewCounter(source io.Reader) *Counter { return &Counter{source: source} }

// SetCount sets the count to the offset at which a transfer resumes.
func (c *Counter) SetCount(offset int64) { c.count.Store(offset) }

func (c *Counter) Read(p []byte) (int, error) {
	n, err := c.source.Read(p)
	c.count.Add(int64(n))
	if err != nil && err != io.EOF {
		failure := err // a copy, so that only a failed read allocates
		c.err.Store(&failure)
	}
	return n, err
}

// Err returns the error of the last failed read, or nil. Any goroutine may call it.
func (c *Counter) Err() error {
	if err := c.err.Load(); err != nil {
		return *err
	}
	return nil
}

// Count returns the number of bytes read so far. Any goroutine may call it.
func (c *Counter) Count() int64 { return c.count.Load() }

// progressInterval is how often a long transfer or restore is logged.
const progressInterval = 10 * time.Second

// LogProgress periodically logs how many bytes have been read from r, out of a total of size. The
// returned function stop logs the count once more, and waits for the logging goroutine to exit.
func LogProgress(logger hclog.Logger, text string, r *Counter, size int64) (stop func()) {
	return logProgress(logger, text, r, size, true)
}

// LogProgressIfSlow is like LogProgress, but logs nothing if stop is called before the first line
// is due.
func LogProgressIfSlow(logger hclog.Logger, text string, r *Counter, size int64) (stop func()) {
	return logProgress(logger, text, r, size, false)
}

func logProgress(logger hclog.Logger, text string, r *Counter, size int64, logsEnd bool) (stop func()) {
	stopping, ended := make(chan struct{}), make(chan struct{})
	report := func() {
		read, percent := r.Count(), 100.0
		if size > 0 {
			percent = 100 * float64(read) / float64(size)
		}
		logger.Info(text, "read-bytes", read, "percent-complete", fmt.Sprintf("%.2f%%", percent))
	}
	go func() {
		defer close(ended)
		ticker := time.NewTicker(progressInterval)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				report()
				logsEnd = true
			case <-stopping:
				if logsEnd {
					report()
				}
				return
			}
		}
	}()
	return func() {
		close(stopping)
		<-ended
	}
}
