package metrics

import (
	"maps"
	"testing"
	"time"
)

func TestBucketsIncludeTheirBoundAndAllBelow(t *testing.T) {
	h := &NewTotals(time.Time{}, nil).DiskWrites
	for _, d := range []time.Duration{-s, 0, ms, ms + 1, time.Hour} {
		h.Observe(d)
	}
	got := maps.Collect(h.Buckets())
	for bound, want := range map[time.Duration]uint64{100 * us: 2, 500 * us: 2, ms: 3, 2500 * us: 4, 10 * s: 4, Forever: 5} {
		if got[bound] != want {
			t.Errorf("%d durations are at most %v, want %d", got[bound], bound, want)
		}
	}
	if len(got) != 16 || h.Seconds() != 3600.002 {
		t.Errorf("%d buckets have a sum of %v s, want 16 and 3600.002", len(got), h.Seconds())
	}
}

func TestHostGetsAllButTheDiskWritesOfItsGroups(t *testing.T) {
	host := NewTotals(time.Time{}, nil)
	counters := func(t *Totals) []*Total {
		return []*Total{&t.FailedSnapshots, &t.LeaderChanges, &t.Applied, &t.Refused, &t.Unknown}
	}
	for range 2 {
		group := NewTotals(time.Time{}, host)
		for i, c := range counters(group) {
			for range i + 1 {
				c.Incr()
			}
		}
		group.DiskWrites.Observe(s)
		group.Commits.Observe(2 * s)
		group.Snapshots.Observe(3 * s)
	}
	for i, c := range counters(host) {
		if want := uint64(2 * (i + 1)); c.Value() != want {
			t.Errorf("the host's counter %d is %d, want %d", i, c.Value(), want)
		}
	}
	if got, want := [...]float64{host.DiskWrites.Seconds(), host.Commits.Seconds(), host.Snapshots.Seconds()}, [...]float64{0, 4, 6}; got != want {
		t.Errorf("the host's histograms have the sums %v, want %v", got, want)
	}
}

func TestUpdatesDoNotAllocate(t *testing.T) {
	group := NewTotals(time.Time{}, NewTotals(time.Time{}, nil))
	if n := testing.AllocsPerRun(100, func() { group.Applied.Incr(); group.Commits.Observe(ms) }); n != 0 {
		t.Errorf("an update allocates %v times, want 0", n)
	}
}
