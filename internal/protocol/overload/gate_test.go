package overload

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/testkit/race"
)

const ms = time.Millisecond

func TestSpeed(t *testing.T) {
	type chunk struct {
		commands int
		took     time.Duration
	}
	for name, tt := range map[string]struct {
		batch  int
		chunks []chunk
		want   time.Duration
	}{
		"steady":                       {1, []chunk{{1, 10 * ms}, {64, 640 * ms}, {64, 640 * ms}}, 10 * ms},
		"entries that are no commands": {1, []chunk{{1, 10 * ms}, {0, 0}}, 10 * ms},
		"a pause counts at first":      {1, []chunk{{10, 10 * ms}, {1, time.Minute}}, time.Minute},
		"a pause is forgotten":         {1, []chunk{{10, 10 * ms}, {1, time.Minute}, {1, ms}}, ms},
		"a second pause is not":        {1, []chunk{{1, 3000 * ms}, {1, 0}, {1, 3000 * ms}, {1, 0}}, 1500 * ms},
		"the FSM turns slow":           {1, []chunk{{500, ms}, {64, 640 * ms}, {64, 640 * ms}}, 10 * ms},
		"a batch costs the same":       {64, []chunk{{1, 64 * ms}, {3, 64 * ms}}, ms},
		"a batch costs its commands":   {64, []chunk{{1, 10 * ms}, {3, 30 * ms}}, 10 * ms},
	} {
		s, now := speed{batch: tt.batch}, time.Now()
		for _, c := range tt.chunks {
			s.begin(now, c.commands, false)
			now = now.Add(c.took)
			s.end(now)
		}
		if got := s.perCommand(now); (got - tt.want).Abs() > tt.want/50 {
			t.Errorf("%s: a command takes %v, want %v", name, got, tt.want)
		}
	}
}

// testGate is the gate of an FSM that has needed 10 ms for a command.
type testGate struct {
	Gate
	t             *testing.T
	applied, last atomic.Uint64
}

func newTestGate(t *testing.T, backlog uint64) *testGate {
	g := &testGate{t: t}
	g.last.Store(backlog)
	g.Init(func() (uint64, uint64) { return g.applied.Load(), g.last.Load() }, 1)
	g.BeginChunk(1)
	time.Sleep(10 * ms)
	g.EndChunk()
	return g
}

// call starts calls that never leave, and returns the count of those that have passed. A timeout of
// 0 is none.
func (g *testGate) call(calls int, timeout time.Duration) *atomic.Int64 {
	ctx, passed := g.t.Context(), new(atomic.Int64)
	if timeout > 0 {
		var cancel func()
		ctx, cancel = context.WithTimeout(ctx, timeout)
		g.t.Cleanup(cancel)
	}
	for range calls {
		go func() {
			if g.Enter(ctx, nil) {
				passed.Add(1)
				g.last.Add(1)
				g.Progress()
			}
		}()
		synctest.Wait()
	}
	return passed
}

func TestGateAdmits(t *testing.T) {
	for name, tt := range map[string]struct {
		backlog uint64
		timeout time.Duration
		want    int64
	}{
		"a second of work":                     {0, 0, 100},
		"half of what others have left":        {100, 0, 50},
		"a share of any backlog":               {10_000, 0, 26},
		"what is applied before the deadline":  {10, 300 * ms, 20},
		"nothing behind too long a backlog":    {100, time.Second, 0},
		"one call, however short its deadline": {0, ms, 1},
	} {
		race.Synctest(t, func(t *testing.T) {
			if got := newTestGate(t, tt.backlog).call(200, tt.timeout).Load(); got != tt.want {
				t.Errorf("%s: %d calls have passed, want %d", name, got, tt.want)
			}
		})
	}
}

func TestGateKeepsTimeToSpareAfterAMiss(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		g := newTestGate(t, 10)
		g.call(1, ms)
		time.Sleep(2 * ms)
		if got := g.call(100, 300*ms).Load(); got != 10 {
			t.Errorf("%d calls have passed, want 10", got)
		}
	})
}

// A call that is set aside holds up nobody, and passes if there is time after all.
func TestGateSetsCallsAside(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		g := newTestGate(t, 100)
		hopeful, hopeless, patient := g.call(1, 500*ms), g.call(1, 5*ms), g.call(1, 0)
		if hopeful.Load() != 0 || patient.Load() != 1 {
			t.Errorf("%d calls with a deadline have passed, and %d without", hopeful.Load(), patient.Load())
		}
		g.applied.Store(90)
		g.Progress()
		synctest.Wait()
		if hopeful.Load() != 1 || hopeless.Load() != 0 {
			t.Errorf("%d hopeful calls have passed, and %d hopeless ones", hopeful.Load(), hopeless.Load())
		}
	})
}

// A chunk that hangs holds calls back, until the node stops.
func TestGateNoticesAHang(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		g, stopping := newTestGate(t, 1), make(chan struct{})
		g.BeginChunk(1)
		time.Sleep(time.Minute)
		g.call(1, 0)
		time.AfterFunc(time.Minute, func() { close(stopping) })
		if g.Enter(t.Context(), stopping) {
			t.Error("a second call has passed")
		}
	})
}
