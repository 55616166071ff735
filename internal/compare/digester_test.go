package compare

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// blockingSums counts the digest computations of some Digesters. Each computation blocks until the
// test releases it, even if its context is cancelled.
type blockingSums struct {
	captured, called, running atomic.Int32
	release                   chan struct{}
}

func (s *blockingSums) digester(lock chan struct{}) *Digester {
	return &Digester{Lock: lock, Failed: func(error) {}, Go: func(f func()) { go f() }, Capture: func() (string, Sum) {
		s.captured.Add(1)
		return "", func(context.Context) ([]byte, error) {
			s.called.Add(1)
			s.running.Add(1)
			defer s.running.Add(-1)
			<-s.release
			return nil, nil
		}
	}}
}

func TestDigestsDoNotPileUpBehindOneThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sums := &blockingSums{release: make(chan struct{})}
		d := sums.digester(nil)
		for range 10 {
			d.Begin(NewNonce())
		}
		if synctest.Wait(); sums.captured.Load() != 2 || sums.running.Load() != 1 {
			t.Errorf("while a sum hangs, %d states are captured and %d sums are running, want 2 and 1",
				sums.captured.Load(), sums.running.Load())
		}
		close(sums.release)
		if d.Interrupt(); sums.called.Load() != 2 || sums.running.Load() != 0 {
			t.Errorf("after Interrupt, %d sums have been called and %d are running, want 2 and 0",
				sums.called.Load(), sums.running.Load())
		}
	})
}

func TestDigestersOfAHostTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sums, lock, nonce := &blockingSums{release: make(chan struct{})}, make(chan struct{}, 1), NewNonce()
		a, b := sums.digester(lock), sums.digester(lock)
		a.Begin(nonce)
		b.Begin(nonce)
		if synctest.Wait(); sums.running.Load() != 1 {
			t.Errorf("%d sums are running under one lock, want 1", sums.running.Load())
		}
		close(sums.release)
		if x, y := a.Answer(t.Context(), nonce), b.Answer(t.Context(), nonce); len(x.Sum) == 0 || string(x.Sum) != string(y.Sum) {
			t.Errorf("equal states give %+v and %+v", x, y)
		}
		if a.Judged(NewNonce()) || !a.IsUnjudged() || !a.Judged(nonce) || a.IsUnjudged() {
			t.Error("Judged must return true only for the nonce of the latest digest")
		}
	})
}
