package pacing

import (
	"testing"
	"time"
)

func TestRoom(t *testing.T) {
	const floor, ration = heldBatches * minBatch, batchesToDisk * minBatch
	type step struct {
		after        time.Duration
		log          OverloadLog
		queued, want int
	}
	committed := func(last, applied uint64) OverloadLog { return OverloadLog{last, last, last, applied} }
	for name, tt := range map[string]struct {
		maxAppendEntries int
		steps            []step
	}{
		"the FSM is not measured yet": {64, []step{{0, committed(1, 1), 0, floor}}},
		"large batches":               {1024, []step{{0, committed(1, 1), 0, heldBatches * 1024}}},
		"small batches":               {1, []step{{0, committed(1, 1), 0, floor}}},
		"a fast FSM stays fast while it is idle, and counts as slow once it hangs": {64, []step{
			{0, committed(1000, 0), 0, floor - 1000},
			{10 * time.Millisecond, committed(1000, 1000), 0, 100_000},
			{time.Hour, committed(21_000, 1000), 0, 80_000},
			{sampleTime, committed(21_000, 1000), 5, 5},
			{10 * time.Millisecond, committed(21_000, 11_000), 0, 990_000},
		}},
		"the followers are slow": {64, []step{
			{0, OverloadLog{50_000, 50_000, 1, 1}, 0, ration},
			{time.Second, OverloadLog{50_100, 50_000, 1, 1}, 0, ration - 100},
		}},
		"the leader's disk is slow": {64, []step{{0, OverloadLog{floor, 0, 0, 0}, 0, 0}}},
		"one command is admitted for each that is applied": {64, []step{
			{0, committed(50_000, 0), 10, 10},
			{time.Second, committed(50_010, 100), 0, 100},
			{time.Second, committed(50_110, 100), 0, 0},
			{time.Hour, committed(50_110, 50_000), 0, floor - 110},
			{0, committed(50_000+floor, 50_000), 0, 0},
		}},
	} {
		var limit Overload
		var now time.Time
		for i, s := range tt.steps {
			now = now.Add(s.after)
			limit.Observe(now, s.log, tt.maxAppendEntries)
			if got := limit.Room(s.queued); got != s.want {
				t.Errorf("%s: step %d leaves room for %d commands, want %d", name, i, got, s.want)
			}
		}
	}
}
