package pacing

import (
	"testing"
	"time"
)

const ms = time.Millisecond

// When fsync dominates the latency of a write, the leader starts no batch while earlier entries are
// uncommitted.
func TestPaceDiskBound(t *testing.T) {
	now := time.Now()
	var p Pace
	for _, tt := range []struct {
		what        string
		do          func()
		uncommitted int
		writing     bool
		want        int
		wait        time.Duration // the expected time until Deadline
	}{
		{"idle leader", func() {}, 0, false, 1, 0},
		{"two entries are being written", func() {}, 2, true, Never, 0},
		{"the disk is free", func() { p.Written(now, 8*ms, 2, 1) }, 2, false, Never, 40 * ms},
		{"the followers are slow", func() { now = now.Add(40 * ms) }, 2, false, 1, 0},
		{"the batch is committed", func() { p.Committed(now, 16*ms, 2, 0, 1) }, 0, false, 3, 4 * ms},
		{"no client has proposed again", func() { now = now.Add(4 * ms) }, 0, false, 1, 0},
		{"a batch of one is being written", func() { p.Took(1) }, 1, true, Never, 0},
		{"after a futile wait, the next is skipped", func() { p.Committed(now, 16*ms, 1, 0, 1) }, 0, false, 1, 0},
		{"the wait is tried again", func() { p.Took(1); p.Committed(now, 16*ms, 1, 0, 1) }, 0, false, 2, 4 * ms},
		{"both clients have proposed again", func() { p.Took(2); p.Committed(now, 16*ms, 2, 0, 0) }, 0, false, 2, 4 * ms},
		{"a single client", func() { p.Took(2); p.Committed(now, 16*ms, 1, 0, 0) }, 0, false, 1, 0},
		{"its entry is written, and no proposal is queued", func() { p.Written(now, 8*ms, 1, 0) }, 1, false, 1, 0},
		{"a flush quicker than timers are", func() { p.Written(now, ms/8, 3, 1) }, 3, false, 3, ms},
		{"the leader's disk is the last", func() { p.Committed(now, 9*ms, 3, 0, 0) }, 0, true, 1, 0},
	} {
		tt.do()
		wait := time.Duration(0)
		if at := p.Deadline(now, tt.uncommitted); !at.IsZero() {
			wait = at.Sub(now)
		}
		if got := p.Enough(now, tt.uncommitted, tt.writing); got != tt.want || wait != tt.wait {
			t.Errorf("%s: a batch needs %d proposals and waits %v; want %d and %v", tt.what, got, wait, tt.want, tt.wait)
		}
	}
}

// After a stalled fsync, the leader waits at most maxGather for clients to propose again.
func TestPaceAfterStall(t *testing.T) {
	now := time.Now()
	var p Pace
	p.Written(now, 4*time.Second, 2, 0)
	p.Committed(now, 4*time.Second, 2, 0, 0)
	if wait := p.Deadline(now, 0).Sub(now); wait != maxGather {
		t.Errorf("the leader waits %v for clients, want %v", wait, maxGather)
	}
}

// When fsync is a small part of the latency, the leader starts a batch as soon as the number of
// queued proposals reaches the number of uncommitted proposals.
func TestPaceNotDiskBound(t *testing.T) {
	now := time.Now()
	var p Pace
	p.Written(now, ms/10, 4, 1)
	p.Committed(now, 2*ms, 2, 2, 1)
	if got := p.Enough(now, 2, false); got != 2 {
		t.Errorf("with 2 uncommitted entries a batch needs %d proposals, want 2", got)
	}
	p.Committed(now, 2*ms, 2, 0, 1)
	if got := p.Enough(now, 0, false); got != 1 {
		t.Errorf("with no uncommitted entries a batch needs %d proposals, want 1", got)
	}
}

// The leader may delay a batch to give clients time to send more proposals. If no proposals arrive
// in time, the leader delays batches less and less often. As soon as one delay does collect the
// proposals, the leader goes back to delaying every batch.
func TestPaceFutileWaits(t *testing.T) {
	now := time.Now()
	p := Pace{flush: ms}
	gathered := func(rounds, come int) (n int) {
		for range rounds {
			p.Committed(now, ms, 4, 0, 0)
			if p.Enough(now, 0, false) > 1 {
				n++
			}
			p.Took(come)
		}
		return n
	}
	if n := gathered(1000, 3); n < 10 || n > 16 {
		t.Errorf("the leader waited before %d of 1000 batches although the clients did not return, want 10 to 16", n)
	}
	if n := gathered(1000, 4); n < 1000-maxSkip {
		t.Errorf("the leader waited before only %d of 1000 batches although the clients returned", n)
	}
}

// When the network dominates the latency, batches are spread over the round trip, unless commits
// are late.
func TestPaceNetworkBound(t *testing.T) {
	for _, tt := range []struct{ network, flush, span, wait time.Duration }{
		{64 * ms, ms / 2, 65 * ms, 3 * ms / 2},
		{64 * ms, 3 * ms, 67 * ms, 0},
		{ms, ms / 10, 11 * ms / 10, minSpacing - ms/10},
		{64 * ms, ms, 129 * ms, 5 * ms},
		{ms, ms, 2 * ms, 5 * ms},
	} {
		now := time.Now()
		p := Pace{Network: tt.network}
		p.Committed(now, tt.span, 1, 2, 0)
		p.Written(now, tt.flush, 2, 0)
		if wait := max(p.Deadline(now, 2).Sub(now), 0); wait != tt.wait {
			t.Errorf("%+v: the next batch waits %v", tt, wait)
		}
	}
}
