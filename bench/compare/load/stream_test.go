package load

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// A scriptedSystem has one machine. It applies a command if the function admit returns nil.
type scriptedSystem struct {
	machine Machine
	admit   func() error
}

func (s *scriptedSystem) Propose(command []byte) error {
	err := s.admit()
	if err == nil {
		s.machine.Apply(command)
	}
	return err
}

func (s *scriptedSystem) Machines() []*Machine { return []*Machine{&s.machine} }
func (s *scriptedSystem) Flushes() uint64      { return 0 }

func mustStream(t *testing.T, sys System) *Stream {
	t.Helper()
	s, err := NewStream(sys, Options{Rate: 1000, Size: 8})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func times(n int) func(int) bool { return func(begun int) bool { return begun < n } }

// During a stall only maxInFlight writes are in progress, but the latency of the others includes
// their wait.
func TestStreamBoundsTheWritesInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ends := time.Now().Add(4 * time.Second)
		var stalled atomic.Int64
		s := mustStream(t, &scriptedSystem{admit: func() error {
			if time.Now().Before(ends) {
				stalled.Add(1)
				time.Sleep(time.Until(ends))
			}
			return nil
		}})
		s.SetMeasured(true)
		s.Run(times(4000))
		if m := s.Metrics(4 * time.Second); stalled.Load() != maxInFlight || m["rate"] != 1000 || m["max"] != 4e6 || m["p50"] < 1.98e6 || m["p50"] > 2.02e6 {
			t.Errorf("%d writes were in flight, with the metrics %v; want %d, a longest wait of 4 s and a median of 2 s", stalled.Load(), m, maxInFlight)
		}
	})
}

// Latencies count only while the stream is measured, and separately beside a snapshot.
func TestStreamSeparatesLatencies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var latency time.Duration
		s := mustStream(t, &scriptedSystem{admit: func() error { time.Sleep(latency); return nil }})
		for _, phase := range []struct {
			isMeasured, isSnapshotting bool
			writes                     int
			latency                    time.Duration
		}{{false, true, 100, time.Second}, {true, false, 995, 0}, {true, true, 5, time.Millisecond}} {
			latency = phase.latency
			s.SetMeasured(phase.isMeasured)
			s.SetSnapshotting(phase.isSnapshotting)
			s.Run(times(phase.writes))
		}
		if m := s.Metrics(time.Second); m["rate"] != 1000 || m["p99"] != 0 || m["p99beside"] < 990 || m["max"] != 1000 {
			t.Errorf("the metrics are %v; want 1,000 writes, of which only those beside the snapshot took 1 ms", m)
		}
	})
}

// A failed write is counted and need not be applied. An acknowledged write must be applied.
func TestStreamCountsFailedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		sys := &scriptedSystem{admit: func() error {
			if calls.Add(1)%10 == 0 {
				return errors.New("no leader")
			}
			return nil
		}}
		s := mustStream(t, sys)
		s.Run(times(100))
		if failed, err := s.Metrics(time.Second)["failed"], s.Check(); failed != 10 || err != nil {
			t.Errorf("%v writes failed and the check returned %v, want 10 and nil", failed, err)
		}
		sys.machine.Restore(State{Count: 89})
		if s.Check() == nil {
			t.Error("the check accepted 89 applied commands for 90 acknowledged ones")
		}
	})
}
