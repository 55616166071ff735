package vfs

import (
	"context"
	"sync"
	"time"
)

// shrinkStep is how many bytes of a large file are freed at a time.
const shrinkStep = 16 << 20

// A Shrinker removes large files, and frees their blocks a few at a time in the background. A file
// system that discards freed blocks otherwise holds up the syncs of other files for as long as the
// whole file takes. The files have no name by then, so a crash leaves nothing behind. The zero
// Shrinker is ready for concurrent use.
type Shrinker struct {
	mu   sync.Mutex
	last *shrinking // nil if no file was removed since Finish
}

// shrinking is the work on one file, which begins when that on the previous file has ended.
type shrinking struct {
	hurry func() // ends the steps of this file and of all earlier ones
	freed chan struct{}
}

// Remove works only on ext4, xfs and btrfs, leaves a small file alone, and stops at an error. So
// the caller must still remove the file, if that exists. A file that is still open elsewhere, or
// has another hard link, keeps its contents. On a nearly full disk there are no steps.
func (s *Shrinker) Remove(fsys FS, name string) {
	if _, isReal := fsys.(OS); !isReal {
		return
	}
	f, size := unlinkAlone(name)
	if f == nil {
		return
	}
	// Without room for two more such files, a write may soon need the space.
	if hasSpace := func() bool { return freeBeside(f) >= 2*size }; hasSpace() {
		s.begin(f, size, hasSpace)
	} else {
		_ = f.Close() // nothing was written
	}
}

// shrinkingFile is the part of an *os.File that is needed to free it.
type shrinkingFile interface {
	Truncate(size int64) error
	Sync() error
	Close() error
}

func (s *Shrinker) begin(f shrinkingFile, size int64, hasSpace func() bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ctx, hurry := context.WithCancel(context.Background())
	previous, this := s.last, &shrinking{hurry, make(chan struct{})}
	s.last = this
	go func() {
		defer close(this.freed)
		defer f.Close() // frees the rest
		if previous != nil {
			stop := context.AfterFunc(ctx, previous.hurry)
			<-previous.freed
			stop()
		}
		for size -= shrinkStep; size > 0 && ctx.Err() == nil && hasSpace(); size -= shrinkStep {
			began := time.Now()
			if f.Truncate(size) != nil || f.Sync() != nil {
				return
			}
			select {
			case <-time.After(time.Since(began)): // the log gets the disk for as long as the step took
			case <-ctx.Done():
			}
		}
	}()
}

// Finish frees the rest of all files at once, and waits for that. It reports whether any were
// removed since the last call.
func (s *Shrinker) Finish() bool {
	s.mu.Lock()
	last := s.last
	s.mu.Unlock()
	if last == nil {
		return false
	}
	last.hurry()
	<-last.freed
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.last == last {
		s.last = nil
	}
	return true
}
