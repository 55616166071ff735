package progress

import "testing"

func TestSize(t *testing.T) {
	const waiting, leastEntries = 10_000, 64
	type step func(*Size)
	failure := func(f Failure) step { return func(s *Size) { s.Failed(f, leastEntries) } }
	fail := func(entries, bytes int) step { return failure(Failure{Request{entries, bytes}, false, false}) }
	timeOut := func(entries, bytes int) step { return failure(Failure{Request{entries, bytes}, true, false}) }
	arrive := func(entries, bytes int) step { return failure(Failure{Request{entries, bytes}, true, true}) }
	accept := func(entries, bytes int) step { return func(s *Size) { s.Succeeded(Request{entries, bytes}) } }
	small := accept(1, 100)
	repeat := func(times int, one step) step {
		return func(s *Size) {
			for range times {
				one(s)
			}
		}
	}
	shrink := repeat(2, fail(16, mib))
	flaky := func(bytes int) step { // every ninth request fails, until smallRequests have passed
		return repeat(smallRequests/8, func(s *Size) {
			fail(1, bytes)(s)
			repeat(8, accept(1, bytes))(s)
		})
	}
	full, half := Request{waiting, mib}, Request{waiting, mib / 2}
	for _, tt := range []struct {
		history string
		steps   []step
		want    Request
	}{
		{"one reset", []step{fail(1000, mib)}, full},
		{"two failures", []step{shrink}, half},
		{"one timeout", []step{timeOut(16, mib)}, full},
		{"one timeout with many entries", []step{timeOut(1000, mib), small}, Request{500, mib}},
		{"two failures with a probe between them", []step{fail(1000, mib), accept(64, 64*kib), fail(1000, mib)}, Request{500, mib / 2}},
		{"two resets with an equal request between them", []step{fail(16, mib), small, accept(16, mib), fail(16, mib)}, full},
		{"two resets far apart", []step{fail(16, mib), repeat(2*smallRequests, small), fail(16, mib)}, full},
		{"small requests fail", []step{repeat(5, timeOut(leastEntries, leastBytes))}, full},
		{"many small entries fail", []step{repeat(2, fail(100, 8*kib))}, Request{leastEntries, mib}},
		{"the least size", []step{repeat(2, fail(1, 20*kib))}, Request{waiting, leastBytes}},
		{"an entry above the limit fails", []step{shrink, fail(1, 4*mib)}, Request{waiting, mib / 4}},
		{"the entries have arrived", []step{arrive(1000, mib), repeat(3, arrive(16, mib)), small}, full},
		{"their repetitions keep failing", []step{repeat(2, arrive(16, mib))}, half},
		{"the entries arrive after the timeout", []step{timeOut(16, mib), arrive(16, mib), small}, half},
		{"a reduced request passes at its second attempt", []step{shrink, timeOut(8, mib/2), accept(8, mib/2)}, Request{waiting, mib / 4}},
		{"small requests succeed for a while", []step{shrink, repeat(smallRequests-1, small)}, half},
		{"the full size is tried again", []step{shrink, repeat(smallRequests, small)}, full},
		{"that trial fails", []step{shrink, fail(8, mib/2), repeat(smallRequests, small), fail(16, mib)}, Request{waiting, mib / 4}},
		{"that trial succeeds, and a reset follows", []step{shrink, repeat(smallRequests, small), accept(16, mib), fail(16, mib)}, full},
		{"resets don't put off that trial", []step{shrink, flaky(half.Bytes)}, full},
		{"nor do they with requests above the least size", []step{shrink, flaky(20 * kib)}, full},
		{"nor with requests below it", []step{shrink, flaky(12 * kib)}, full},
		{"nor after timeouts", []step{repeat(2, timeOut(16, mib)), flaky(20 * kib)}, full},
		{"a timeout puts it off", []step{shrink, repeat(smallRequests-1, small), timeOut(8, mib/2), small}, Request{waiting, mib / 4}},
		{"successes before the reduction don't count", []step{fail(16, mib), repeat(smallRequests, small), fail(16, mib)}, half},
		{"a request of the least size passes after a reset", []step{shrink, fail(1, 20*kib), accept(1, 20*kib)}, Request{waiting, leastBytes}},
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
