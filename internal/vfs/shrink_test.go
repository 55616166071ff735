package vfs

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// slowlyFreed is a file of which each step frees a part in a second.
type slowlyFreed struct {
	steps    atomic.Int64
	isClosed atomic.Bool
}

func (f *slowlyFreed) Truncate(int64) error { f.steps.Add(1); return nil }
func (f *slowlyFreed) Sync() error          { time.Sleep(time.Second); return nil }
func (f *slowlyFreed) Close() error         { f.isClosed.Store(true); return nil }

func TestShrinkerSteps(t *testing.T) {
	for _, tt := range []struct {
		name  string
		end   func(s *Shrinker, isFull *atomic.Bool)
		steps [2]int64 // of two files that are removed together
	}{
		{"without a time limit", func(*Shrinker, *atomic.Bool) { time.Sleep(time.Hour) }, [2]int64{99, 99}},
		{"until Finish", func(s *Shrinker, _ *atomic.Bool) { s.Finish() }, [2]int64{5, 0}},
		{"until space is short", func(_ *Shrinker, isFull *atomic.Bool) { isFull.Store(true); time.Sleep(time.Second) }, [2]int64{5, 0}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var s Shrinker
			var isFull atomic.Bool
			var files [2]slowlyFreed
			for i := range files {
				s.begin(&files[i], 100*shrinkStep, func() bool { return !isFull.Load() })
			}
			time.Sleep(9500 * time.Millisecond) // each step is followed by a pause as long
			tt.end(&s, &isFull)
			synctest.Wait()
			for i := range files {
				if f := &files[i]; f.steps.Load() != tt.steps[i] || !f.isClosed.Load() {
					t.Errorf("%s: file %d has had %d steps, want %d, and is closed: %t", tt.name, i, f.steps.Load(), tt.steps[i], f.isClosed.Load())
				}
			}
		})
	}
}
