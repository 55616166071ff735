package progress

import "testing"

func TestSize(t *testing.T) {
	const waiting, leastEntries = 10_000, 64
	type step func(*Size)
	// Each request follows index 0, so its last index is its number of entries.
	failure := func(entries, bytes int, isLate bool) step {
		return func(s *Size) { s.Failed(Failure{Request{entries, bytes}, uint64(entries), isLate}, leastEntries) }
	}
	fail := func(entries, bytes int) step { return failure(entries, bytes, false) }
	timeOut := func(entries, bytes int) step { return failure(entries, bytes, true) }
	accept := func(entries, bytes int, last uint64) step {
		return func(s *Size) { s.Succeeded(Request{entries, bytes}, last) }
	}
	small := accept(1, 100, 1)
	repeat := func(times int, one step) step {
		return func(s *Size) {
			for range times {
				one(s)
			}
		}
	}
	shrink := repeat(2, fail(16, mib))
	full, half := Request{waiting, mib}, Request{waiting, mib / 2}
	for _, tt := range []struct {
		history string
		steps   []step
		want    Request
	}{
		{"one reset", []step{fail(1000, mib)}, full},
		{"two failures", []step{shrink}, half},
		{"one timeout", []step{timeOut(16, mib)}, half},
		{"two failures with a probe between them", []step{fail(1000, mib), accept(64, 64*kib, 64), fail(1000, mib)}, Request{500, mib / 2}},
		{"two resets with an equal request between them", []step{fail(16, mib), small, accept(16, mib, 17), fail(16, mib)}, full},
		{"two resets far apart", []step{fail(16, mib), repeat(2*smallRequests, small), fail(16, mib)}, full},
		{"small requests fail", []step{repeat(5, timeOut(leastEntries, leastBytes))}, full},
		{"many small entries fail", []step{repeat(2, fail(100, 8*kib))}, Request{leastEntries, mib}},
		{"the least size", []step{repeat(2, fail(1, 20*kib))}, Request{waiting, leastBytes}},
		{"an entry above the limit fails", []step{shrink, fail(1, 4*mib)}, Request{waiting, mib / 4}},
		{"the entries had arrived", []step{timeOut(16, mib), accept(8, mib/2, 16)}, full},
		{"later requests bring those entries", []step{shrink, accept(8, mib/2, 8), accept(8, mib/2, 16)}, half},
		{"small requests succeed for a while", []step{shrink, repeat(smallRequests-1, small)}, half},
		{"the full size is tried again", []step{shrink, repeat(smallRequests, small)}, full},
		{"that trial fails", []step{shrink, fail(8, mib/2), repeat(smallRequests, small), fail(16, mib)}, Request{waiting, mib / 4}},
		{"that trial succeeds, and a reset follows", []step{shrink, repeat(smallRequests, small), accept(16, mib, 16), fail(16, mib)}, full},
		{"an outage ends", []step{fail(1000, mib), repeat(9, fail(64, 64*kib)), (*Size).EndOutage}, full},
		{"a large request has blocked the heartbeats", []step{timeOut(1000, mib), (*Size).EndOutage}, Request{500, mib}},
	} {
		var s Size
		for _, do := range tt.steps {
			do(&s)
		}
		if got := s.Limit(waiting); got != tt.want {
			t.Errorf("%s: the limit is %+v, want %+v", tt.history, got, tt.want)
		}
	}
}
