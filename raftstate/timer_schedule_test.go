package raftstate

import (
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

func TestWrongClock(t *testing.T) {
	const decade = 10 * 365 * 24 * time.Hour
	seen := arrival{isRecorded: true}
	for name, c := range map[string]struct {
		entry            arrival
		age, delay, want time.Duration // The age of the entry is by the wall clocks.
	}{
		"a short timer from a slow clock":     {arrival{}, decade, 3 * time.Second, 3 * time.Second},
		"a short timer from a fast clock":     {arrival{}, -decade, 3 * time.Second, 3 * time.Second},
		"an inherited timer that is overdue":  {arrival{}, decade, time.Hour, time.Minute},
		"an inherited timer from the future":  {arrival{}, -decade, time.Hour, time.Hour},
		"an inherited timer, half over":       {arrival{}, time.Hour, 2 * time.Hour, time.Hour},
		"a seen timer from a slow clock":      {seen, decade, time.Hour, time.Hour},
		"a seen timer from a fast clock":      {seen, -decade, time.Hour, time.Hour},
		"a clock that is a little ahead":      {seen, -2 * time.Second, time.Hour, time.Hour + 2*time.Second},
		"a clock that is a little behind":     {seen, time.Second / 2, time.Hour, time.Hour},
		"a seen timer that is applied late":   {arrival{isRecorded: true, arrivedBy: -time.Hour}, decade, 2 * time.Hour, time.Hour},
		"the longest delay does not overflow": {seen, 0, math.MaxInt64, maxTimerDelay},
	} {
		if got := waitOf(userTimerPrefix, c.entry, c.age, c.delay); got != c.want {
			t.Errorf("%s: the wait is %v, want %v", name, got, c.want)
		}
	}
}

func TestKeyOfUnknownAgeIsHeldAgain(t *testing.T) {
	seen := arrival{isRecorded: true}
	for name, c := range map[string]struct {
		entry            arrival
		age, delay, want time.Duration // The age of the entry is by the wall clocks.
	}{
		"half over":               {arrival{}, time.Hour, 2 * time.Hour, 2 * time.Hour},
		"from another time zone":  {arrival{}, 14 * time.Hour, time.Hour, time.Hour},
		"from the future":         {arrival{}, -1000 * time.Hour, time.Hour, time.Hour},
		"after some restarts":     {arrival{}, 30 * time.Hour, 24 * time.Hour, 9 * time.Hour},
		"after many restarts":     {arrival{}, 1000 * time.Hour, 24 * time.Hour, time.Minute},
		"seen, from a slow clock": {seen, 1000 * time.Hour, time.Hour, time.Hour},
		"with the longest delay":  {arrival{}, time.Hour, math.MaxInt64, maxTimerDelay},
	} {
		if got := waitOf(keyExpiryPrefix, c.entry, c.age, c.delay); got != c.want {
			t.Errorf("%s: the wait is %v, want %v", name, got, c.want)
		}
	}
}

// waitOf returns how long a server waits for a timer that it has just learned of.
func waitOf(name string, entry arrival, age, delay time.Duration) time.Duration {
	r := clockReading{wallClockAtZero: time.Unix(1e9, 0)}
	a := newScheduledTimer(name, newTimer(1, r.wallClockAtZero.Add(-age), delay, nil), 0, entry)
	a.computeDueAt(r.wallClockAtZero)
	return a.earliestFireTime(r)
}

// A server starts with a wrong clock, which is then corrected.
func TestInheritedTimerFollowsTheClock(t *testing.T) {
	for _, wrongBy := range []time.Duration{-2 * time.Hour, maxClockDrift / 2, 2 * time.Hour} {
		rafttest.Synctest(t, func(t *testing.T) {
			var skew atomic.Int64
			skew.Store(int64(wrongBy))
			a, began, fired := newSchedule(), time.Now(), make(chan time.Time)
			a.wallClock = func(now time.Time) time.Time { return now.Add(time.Duration(skew.Load())) }
			a.applyChanges(1, []timerChange{{userTimerPrefix, newTimer(1, began.Add(-time.Hour), 2*time.Hour, nil)}})
			a.setDueHandler(func() {
				if _, isDue := a.checkDue(); isDue {
					a.setDueHandler(nil)
					fired <- time.Now()
				}
			})
			time.Sleep(30 * time.Second)
			skew.Store(0)
			same(t, (<-fired).Sub(began), time.Hour)
		})
	}
}

// The entry of the earlier timer has taken 300 ms to arrive, and that of the later one no time.
func TestJitterDoesNotReorderLongTimers(t *testing.T) {
	a := newSchedule()
	a.wallClockAtZero = time.Unix(1e9, 0)
	a.add(newScheduledTimer("end", newTimer(1, a.wallClockAtZero, time.Hour+time.Millisecond, nil), 0, arrival{isRecorded: true, arrivedBy: time.Second}))
	a.add(newScheduledTimer("start", newTimer(2, a.wallClockAtZero, time.Hour, nil), 300*time.Millisecond, arrival{isRecorded: true, arrivedBy: time.Second}))
	first, at := a.nextToFire(clockReading{wallClockAtZero: a.wallClockAtZero}, anyQueue)
	same(t, []any{first.name, at}, []any{"start", time.Hour + 300*time.Millisecond})
}

func TestArrivalsTellNewEntriesFromOldOnes(t *testing.T) {
	var r arrivalTimes
	// receive notes an entry with the given seconds on the leader's clock and on the local one.
	receive := func(index, firstNew uint64, appendedAt, now int64) arrival {
		r.recordAppend([]*raft.Log{{Index: index, AppendedAt: time.Unix(appendedAt, 0)}}, firstNew, 0, time.Duration(now)*time.Second)
		return r.arrivalOf(index)
	}
	same(t, receive(1, 2, 1000, 0), arrival{})                                               // The server catches up after its start.
	same(t, receive(2, 2, 1010, 10), arrival{isRecorded: true, arrivedBy: 11 * time.Second}) // The entry is not committed yet.
	same(t, receive(3, 4, 1020, 22), arrival{isRecorded: true, arrivedBy: 23 * time.Second}) // The majority was quicker.
	same(t, receive(4, 5, 1030, 90), arrival{followsRecordedEntry: true})                    // The server was cut off.
	same(t, receive(5, 5, 7, 100), arrival{isRecorded: true, arrivedBy: 101 * time.Second})  // The leader's clock was set back.
	same(t, receive(5, 6, 1040, 200), arrival{followsRecordedEntry: true})                   // Another leader has replaced the entry.
	same(t, r.arrivalOf(2), arrival{isRecorded: true, arrivedBy: 11 * time.Second})
	r.recordAppend([]*raft.Log{{Index: 6}}, 6, 5, time.Hour)
	same(t, len(r.ranges), 1)
}

// A restarted follower waits for an inherited timer anew, but its leader does not.
func TestHalfwayOfAnInheritedTimer(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		s, set := newSchedule(), time.Now().Add(-20*time.Second)
		changes := []timerChange{{userTimerPrefix, newTimer(1, set, time.Minute, nil)}}
		s.applyChanges(1, changes)
		halfway, _ := s.firstHalfway(changes)
		same(t, halfway.Sub(set), 30*time.Second)
	})
}
