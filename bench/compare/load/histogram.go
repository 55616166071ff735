package load

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// A histogram counts durations in a fixed amount of memory. Buckets for longer durations are
// proportionally wider, so the error of a quantile is always below 1 %. All clients share one
// histogram, because a histogram for each of 1,024 clients would distort the measured memory usage.
// The zero value is an empty histogram.
type histogram struct {
	count   atomic.Uint64
	largest atomic.Int64 // This is the exact maximum, in nanoseconds.
	buckets [buckets]atomic.Uint64
}

const (
	// A duration's bucket depends on its highest set bit and on this many following bits.
	precision = 7

	// Durations that need more than this many bits (over 18 minutes) share the last bucket.
	longest = 40

	buckets = (longest - precision + 1) << precision
)

func (h *histogram) record(d time.Duration) {
	ns := max(int64(d), 0)
	h.buckets[bucket(uint64(ns))].Add(1)
	h.count.Add(1)
	for {
		old := h.largest.Load()
		if ns <= old || h.largest.CompareAndSwap(old, ns) {
			return
		}
	}
}

// quantile returns the q-quantile of the recorded durations, for example the median for 0.5. It
// returns 0 if the histogram is empty.
func (h *histogram) quantile(q float64) time.Duration {
	rank := min(uint64(q*float64(h.count.Load())), h.count.Load()-1)
	seen := uint64(0)
	for i := range h.buckets {
		seen += h.buckets[i].Load()
		if seen > rank {
			return min(middle(i), h.max())
		}
	}
	return 0
}

func (h *histogram) max() time.Duration { return time.Duration(h.largest.Load()) }

// bucket returns the bucket for a duration of ns nanoseconds. Each short duration has its own
// bucket. Longer durations share a bucket if their leading bits are equal.
func bucket(ns uint64) int {
	ns = min(ns, 1<<longest-1)
	shift := max(bits.Len64(ns)-precision-1, 0)
	return shift<<precision + int(ns>>shift)
}

// middle returns the duration in the middle of bucket i.
func middle(i int) time.Duration {
	shift := max(i>>precision-1, 0)
	low := uint64(i-shift<<precision) << shift
	return time.Duration(low + (1<<shift)/2)
}
