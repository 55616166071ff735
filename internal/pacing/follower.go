package pacing

import "time"

// Follower times the batches of commands that a follower forwards to a nearby leader.
//
// A follower has one batch in flight, so the leader cannot gather its callers. They would split into
// groups that wait for each other's fsyncs. So a follower holds its next batch until the last one is
// committed, as the leader would, and then gives that batch's callers one fsync time to propose
// again. If that is futile, as with callers that come at their own times, it waits less and less often.
type Follower struct {
	last  uint64 // the index whose commit ends the hold; 0 unless the next batch is held
	count int    // how many commands the last batch had
	flush time.Duration

	gathering
}

// Appended tells f that the leader has appended a batch of n commands, up to the index last. waiting
// is the number of queued commands, flush the time of a local fsync, and trip that of the quickest
// answer from this leader. A lone caller is never delayed.
func (f *Follower) Appended(now time.Time, last uint64, n, waiting int, flush, trip time.Duration) {
	if n+waiting >= 2 && trip <= flush && !f.skips() {
		f.last, f.count, f.flush = last, n, flush
		f.until, f.want = now.Add(min(max(slowFlushes*flush, minHold), maxGather)), Never
	}
}

// Holds reports whether the next batch waits for an index up to commit, so that Committed is due.
func (f *Follower) Holds(commit uint64) bool { return f.last != 0 && f.last <= commit }

// Committed ends the hold. waiting is the number of queued commands.
func (f *Follower) Committed(now time.Time, waiting int) {
	f.last, f.until, f.want = 0, now.Add(min(f.flush, maxGather)), f.count+waiting
}

// Enough returns how many commands must be queued for the next batch, and until when that holds.
// The time is zero if the batch does not wait.
func (f *Follower) Enough(now time.Time) (n int, until time.Time) {
	if now.Before(f.until) {
		return f.want, f.until
	}
	return 1, time.Time{}
}

// Took tells f that a batch of n commands is sent.
func (f *Follower) Took(n int) {
	f.last = 0
	f.end(n)
}
