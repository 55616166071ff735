package snapdir

import (
	"testing"
	"time"
)

type sink struct{ isCancelled bool }

func (s *sink) Cancel() error {
	s.isCancelled = true
	return nil
}

// interrupted returns a snapshot transfer with the ID 7 that was interrupted after 100 bytes. It
// also returns the sink that holds those 100 bytes.
func interrupted(t *testing.T) (*Partial, *sink) {
	s, stream, kept := new(Partial), new(PartialStream), new(sink)
	t.Cleanup(s.Drop)
	s.Begin(stream, 7)
	if !s.Keep(stream, kept, 100, time.Hour) {
		t.Fatal("Keep has refused the sink of the current transfer")
	}
	return s, kept
}

// Only the same transfer resumes, and only at the offset where it was interrupted (R32).
func TestResume(t *testing.T) {
	s, kept := interrupted(t)
	if _, err := s.Resume(new(PartialStream), 8, 100); err != ErrCannotResume {
		t.Errorf("resuming another transfer: %v, want %v", err, ErrCannotResume)
	}
	if _, err := s.Resume(new(PartialStream), 7, 101); err != ErrCannotResume {
		t.Errorf("resuming at another offset: %v, want %v", err, ErrCannotResume)
	}
	if got, err := s.Resume(new(PartialStream), 7, 100); got != kept || err != nil {
		t.Errorf("resuming at the right offset: sink %p and error %v, want the retained sink %p", got, err, kept)
	}
}

// Starting a new transfer discards the sink that was kept from an interrupted transfer, so the disk
// never holds two partial snapshots.
func TestBeginDiscardsRetainedSink(t *testing.T) {
	s, kept := interrupted(t)
	if s.Begin(new(PartialStream), 8); !kept.isCancelled {
		t.Error("the sink of the interrupted transfer is still open")
	}
}
