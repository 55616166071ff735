package handoff

import (
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
)

func TestWaitOutlastsTheCallsAndRefusesLaterOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tracker CallTracker
		release, isOver := make(chan struct{}), false
		tracker.Begin(CallWrite)
		go tracker.Do(CallDigest, func() { <-release })
		synctest.Wait()
		go func() { tracker.Wait(); isOver = true }()
		tracker.End(CallWrite)
		synctest.Wait()
		if tracker.Do(CallRead, func() { t.Error("a call has begun after Wait") }) || isOver {
			t.Error("Do has succeeded, or Wait has not waited")
		}
		if got := tracker.Close(); !slices.Equal(got, []string{"a digest of the FSM"}) {
			t.Errorf("running: %q", got)
		}
		close(release)
		if synctest.Wait(); !isOver {
			t.Error("Wait has not returned")
		}
	})
}

// slowSource is a snapshot whose reads wait for release.
type slowSource struct {
	release chan struct{}
	closes  int
}

func (s *slowSource) Read([]byte) (int, error) { <-s.release; return 0, io.EOF }
func (s *slowSource) Close() error             { s.closes++; return nil }

func TestStopClosesAStreamOnceAndAfterItsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var tracker CallTracker
		source, stopping, errStopped := &slowSource{release: make(chan struct{})}, make(chan struct{}), errors.New("stopped")
		stream := tracker.Stream(source, stopping, errStopped)
		go stream.Read(nil)
		synctest.Wait()
		close(stopping)
		if synctest.Wait(); source.closes > 0 || len(tracker.Close()) != 1 {
			t.Error("the stream was closed during a read, or is not counted")
		}
		close(source.release)
		tracker.Wait()
		if _, err := stream.Read(nil); err != errStopped || stream.Close() != nil || source.closes != 1 {
			t.Errorf("after the stop: %v, and %d calls of Close", err, source.closes)
		}
	})
}
