package progress

import (
	"fmt"
	"math/bits"
	"math/rand/v2"
	"strings"
	"testing"
)

// do applies an event, written as text such as "sent 2", to p. A response belongs to the current
// epoch unless the text begins with "late".
func (p *Progress) do(t *testing.T, event string) {
	t.Helper()
	late, epoch := "", p.Epoch
	if rest, ok := strings.CutPrefix(event, "late "); ok {
		late, event, epoch = "late ", rest, p.Epoch-1
	}
	word, args, _ := strings.Cut(event, " ")
	var a, b uint64
	n, _ := fmt.Sscan(args, &a, &b)
	switch fmt.Sprint(word, n) {
	case "sent1": // the argument is the number of entries, of 10 bytes each
		p.Sent(int(a), 10*int(a), 0)
	case "reading0": // a request whose entries must first be read from the log store
		p.Fetching = true
		p.Sent(0, 0, 0)
	case "read1":
		p.Fetched(int(a), 10*int(a), 0)
	case "acked2": // the arguments are the match index and the request's number of entries
		p.Acked(a, 10*int(b), epoch)
	case "rejected2":
		// The arguments are the request's previous index and the follower's last index; the leader
		// has entries 2 to 1,000,000.
		if p.Rejected(a, b, 0, epoch, 2, 1_000_000) {
			p.Install()
		}
	case "failed0":
		p.Failed()
	case "installed1":
		p.Installed(a)
	case "verify1":
		p.Verify(a)
	case "restart1":
		p.Restart(a)
	default:
		t.Fatalf("no event: %q", late+event)
	}
}

// Progress moves through the expected states for sequences of events. The leader's log ends at
// index 20, and the leader can probe no lower than index 2 (the floor). Each step gives an event,
// the state afterwards, and whether a request should be sent.
func TestProgress(t *testing.T) {
	type step struct {
		event string
		want  string
		wants bool
	}
	for _, tt := range []struct {
		name  string
		steps []step
	}{
		{"a follower that has everything", []step{
			{"sent 0", "probing match=0 next=21 inflight=1", false},
			{"acked 20 0", "streaming match=20 next=21 inflight=0", false},
		}},
		{"a window of requests while streaming, one while probing", []step{
			{"restart 4", "probing match=0 next=5 inflight=0", true},
			{"sent 2", "probing match=0 next=5 inflight=1", false},
			{"acked 6 2", "streaming match=6 next=7 inflight=0", true},
			{"sent 2", "streaming match=6 next=9 inflight=1", true},
			{"sent 2", "streaming match=6 next=11 inflight=2", false},
			{"acked 8 2", "streaming match=8 next=11 inflight=1", true},
			{"acked 10 2", "streaming match=10 next=11 inflight=0", true},
		}},
		{"a lost acknowledgement is asked for again", []step{
			{"restart 4", "probing match=0 next=5 inflight=0", true},
			{"verify 6", "probing match=0 next=7 inflight=0", true},
			{"sent 0", "probing match=0 next=7 inflight=1", false},
			{"failed", "probing match=0 next=7 inflight=0", true},
			{"sent 0", "probing match=0 next=7 inflight=1", false},
			{"acked 6 0", "streaming match=6 next=7 inflight=0", true},
		}},
		{"a deposed leader's entry is asked for only once", []step{
			{"restart 4", "probing match=0 next=5 inflight=0", true},
			{"verify 9", "probing match=0 next=10 inflight=0", true},
			{"sent 0", "probing match=0 next=10 inflight=1", false},
			{"rejected 9 9", "probing match=0 next=8 inflight=0", true},
			{"sent 0", "probing match=0 next=8 inflight=1", false},
			{"acked 7 0", "streaming match=7 next=8 inflight=0", true},
			{"failed", "probing match=7 next=8 inflight=0", true},
			{"verify 9", "probing match=7 next=8 inflight=0", true},
		}},
		{"the hint shows where a short log ends", []step{
			{"sent 0", "probing match=0 next=21 inflight=1", false},
			{"rejected 20 5", "probing match=0 next=6 inflight=0", true},
			{"sent 0", "probing match=0 next=6 inflight=1", false},
			{"acked 5 0", "streaming match=5 next=6 inflight=0", true},
		}},
		{"steps double", []step{
			{"sent 0", "probing match=0 next=21 inflight=1", false},
			{"rejected 20 99", "probing match=0 next=20 inflight=0", true},
			{"sent 0", "probing match=0 next=20 inflight=1", false},
			{"rejected 19 99", "probing match=0 next=18 inflight=0", true},
			{"sent 0", "probing match=0 next=18 inflight=1", false},
			{"rejected 17 99", "probing match=0 next=14 inflight=0", true},
			{"sent 0", "probing match=0 next=14 inflight=1", false},
			{"rejected 13 99", "probing match=0 next=6 inflight=0", true},
			{"sent 0", "probing match=0 next=6 inflight=1", false},
			// The search has reached the floor.
			{"rejected 5 99", "probing match=0 next=3 inflight=0", true},
			{"sent 0", "probing match=0 next=3 inflight=1", false},
			{"rejected 2 99", "installing match=0 next=3 inflight=0", false},
		}},
		{"a hint below the floor", []step{
			{"sent 0", "probing match=0 next=21 inflight=1", false},
			{"rejected 20 0", "probing match=0 next=3 inflight=0", true},
		}},
		{"a follower that forgot what it had is searched from the bottom", []step{
			{"restart 9", "probing match=0 next=10 inflight=0", true},
			{"sent 3", "probing match=0 next=10 inflight=1", false},
			{"acked 12 3", "streaming match=12 next=13 inflight=0", true},
			{"sent 1", "streaming match=12 next=14 inflight=1", true},
			{"rejected 12 0", "probing match=0 next=3 inflight=0", true},
			{"sent 0", "probing match=0 next=3 inflight=1", false},
			{"rejected 2 0", "installing match=0 next=3 inflight=0", false},
		}},
		{"a follower that compacted what it acknowledged is asked for its last entry", []step{
			{"restart 9", "probing match=0 next=10 inflight=0", true},
			{"sent 3", "probing match=0 next=10 inflight=1", false},
			{"acked 12 3", "streaming match=12 next=13 inflight=0", true},
			{"failed", "probing match=12 next=13 inflight=0", true},
			{"sent 0", "probing match=12 next=13 inflight=1", false},
			{"rejected 12 40", "probing match=12 next=41 inflight=0", true},
			{"sent 0", "probing match=12 next=41 inflight=1", false},
			{"acked 40 0", "streaming match=40 next=41 inflight=0", false},
		}},
		{"the window waits for its answers after a rejection", []step{
			{"restart 9", "probing match=0 next=10 inflight=0", true},
			{"sent 0", "probing match=0 next=10 inflight=1", false},
			{"acked 9 0", "streaming match=9 next=10 inflight=0", true},
			{"sent 2", "streaming match=9 next=12 inflight=1", true},
			{"sent 2", "streaming match=9 next=14 inflight=2", false},
			{"rejected 11 10", "probing match=9 next=11 inflight=1", false},
			// A stale rejection changes nothing.
			{"late rejected 13 10", "probing match=9 next=11 inflight=0", true},
		}},
		{"a late answer does not end a search", []step{
			{"restart 9", "probing match=0 next=10 inflight=0", true},
			{"sent 1", "probing match=0 next=10 inflight=1", false},
			{"rejected 9 8", "probing match=0 next=9 inflight=0", true},
			{"sent 0", "probing match=0 next=9 inflight=1", false},
			{"late acked 4 1", "probing match=4 next=9 inflight=0", true},
		}},
		{"a broken replicator forgets what was in flight", []step{
			{"restart 9", "probing match=0 next=10 inflight=0", true},
			{"sent 0", "probing match=0 next=10 inflight=1", false},
			{"acked 9 0", "streaming match=9 next=10 inflight=0", true},
			{"sent 3", "streaming match=9 next=13 inflight=1", true},
			{"failed", "probing match=9 next=10 inflight=0", true},
		}},
		{"a broken replicator does not end a search", []step{
			{"sent 0", "probing match=0 next=21 inflight=1", false},
			{"rejected 20 99", "probing match=0 next=20 inflight=0", true},
			{"sent 0", "probing match=0 next=20 inflight=1", false},
			{"failed", "probing match=0 next=20 inflight=0", true},
			{"sent 0", "probing match=0 next=20 inflight=1", false},
			{"rejected 19 99", "probing match=0 next=18 inflight=0", true},
		}},
		{"nothing is sent past a request whose size is not known", []step{
			{"restart 9", "probing match=0 next=10 inflight=0", true},
			{"sent 0", "probing match=0 next=10 inflight=1", false},
			{"acked 9 0", "streaming match=9 next=10 inflight=0", true},
			{"reading", "streaming match=9 next=10 inflight=1", false},
			{"read 4", "streaming match=9 next=14 inflight=1", true},
			{"acked 13 4", "streaming match=13 next=14 inflight=0", true},
		}},
		{"a replicator that breaks while it reads", []step{
			{"reading", "probing match=0 next=21 inflight=1", false},
			{"failed", "probing match=0 next=21 inflight=0", true},
		}},
		{"an answer while a snapshot is sent", []step{
			{"restart 3", "probing match=0 next=4 inflight=0", true},
			{"sent 0", "probing match=0 next=4 inflight=1", false},
			{"acked 3 0", "streaming match=3 next=4 inflight=0", true},
			{"sent 2", "streaming match=3 next=6 inflight=1", true},
			{"sent 2", "streaming match=3 next=8 inflight=2", false},
			{"rejected 3 0", "probing match=0 next=3 inflight=1", false},
			{"late acked 5 2", "probing match=5 next=6 inflight=0", true},
			{"sent 0", "probing match=5 next=6 inflight=1", false},
			{"rejected 5 5", "installing match=5 next=6 inflight=0", false},
			{"installed 12", "probing match=12 next=13 inflight=0", true},
		}},
		{"a snapshot below what is known", []step{
			{"restart 9", "probing match=0 next=10 inflight=0", true},
			{"sent 0", "probing match=0 next=10 inflight=1", false},
			{"acked 9 0", "streaming match=9 next=10 inflight=0", true},
			{"installed 5", "probing match=9 next=10 inflight=0", true},
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := New(20, 2)
			for i, s := range tt.steps {
				p.do(t, s.event)
				if got, wants := p.String(), p.Wants(20, false); got != s.want || wants != s.wants {
					t.Fatalf("step %d, %s: %s wants=%t, want %s wants=%t", i, s.event, got, wants, s.want, s.wants)
				}
			}
		})
	}
}

// Wants asks for a request when there are entries or a commit index to send, but only within the
// limits on requests and bytes in flight.
func TestProgressWants(t *testing.T) {
	for _, tt := range []struct {
		name       string
		progress   Progress
		tellCommit bool
		want       bool
	}{
		{"entries to send", Progress{State: Streaming, Next: 20, Window: 4}, false, true},
		{"nothing to send", Progress{State: Streaming, Next: 21, Window: 4}, false, false},
		{"the commit index to tell", Progress{State: Streaming, Next: 21, Window: 4}, true, true},
		{"the commit index, window full", Progress{State: Streaming, Next: 21, Window: 4, Inflight: 4}, true, false},
		{"many bytes in flight", Progress{State: Streaming, Next: 20, Window: 4, Inflight: 1, bytes: windowBytes}, false, false},
		{"fewer bytes in flight", Progress{State: Streaming, Next: 20, Window: 4, Inflight: 1, bytes: windowBytes - 1}, false, true},
		{"a probe when there is nothing to send", Progress{State: Probing, Next: 21, Window: 4}, false, true},
		{"installing", Progress{State: Installing, Next: 20, Window: 4}, true, false},
	} {
		if got := tt.progress.Wants(20, tt.tellCommit); got != tt.want {
			t.Errorf("%s: wants = %t", tt.name, got)
		}
	}
}

// While the leader searches for the last common entry, its probes carry no entries, except for a
// probe at the very start of the log.
func TestProgressProbesEmpty(t *testing.T) {
	p := New(20, 4)
	if p.ProbesEmpty() {
		t.Error("the first probe should carry entries, because most followers are up to date")
	}
	p.do(t, "sent 0")
	p.do(t, "rejected 20 9")
	if !p.ProbesEmpty() {
		t.Error("a searching probe carries entries")
	}
	p.do(t, "sent 0")
	p.do(t, "acked 9 0")
	if p.ProbesEmpty() {
		t.Error("a streaming request carries no entries")
	}
	q := Progress{State: Probing, Next: 1, Searching: true}
	if q.ProbesEmpty() {
		t.Error("a probe at the start of the log matches any follower, so it should carry entries")
	}
}

// SentCommit is the highest commit index sent so far, and never decreases.
func TestProgressSentCommit(t *testing.T) {
	p := New(20, 4)
	for _, tt := range []struct{ commit, want uint64 }{{7, 7}, {5, 7}, {9, 9}} {
		p.Sent(0, 0, tt.commit)
		if p.SentCommit != tt.want {
			t.Errorf("after sending commit index %d, SentCommit is %d, want %d", tt.commit, p.SentCommit, tt.want)
		}
	}
}

// walkRequest is a request that is in flight during one of the random event sequences of
// TestProgressInvariant.
type walkRequest struct {
	prev           uint64
	entries, epoch int
}

// Random sequences of events, with arbitrary hints from the follower, never break the invariants of
// Progress.
func TestProgressInvariant(t *testing.T) {
	const last, floor = 40, 5
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		p := New(rng.Uint64N(last+1-floor)+floor, 1+rng.IntN(4))
		var inflight []walkRequest
		var trace strings.Builder
		for range 80 {
			before := p
			switch n := rng.IntN(12); {
			case n == 0:
				trace.WriteString(" failed")
				p.Failed()
				inflight = nil
			case n == 1:
				trace.WriteString(" install")
				p.Install()
			case n == 2 && p.State == Installing:
				index := floor + rng.Uint64N(last-floor)
				fmt.Fprintf(&trace, " installed(%d)", index)
				p.Installed(index)
			case n < 8 && p.Wants(last, rng.IntN(4) == 0):
				k := 0
				if left := last + 1 - int(p.Next); left > 0 && !p.ProbesEmpty() {
					k = rng.IntN(left + 1)
				}
				fmt.Fprintf(&trace, " sent(%d)", k)
				inflight = append(inflight, walkRequest{p.Next - 1, k, p.Epoch})
				p.Sent(k, 10*k, 0)
			case len(inflight) > 0:
				r := inflight[0]
				inflight = inflight[1:]
				if n%2 == 0 {
					fmt.Fprintf(&trace, " acked(%d,%d)", r.prev+uint64(r.entries), r.epoch)
					p.Acked(r.prev+uint64(r.entries), 10*r.entries, r.epoch)
					break
				}
				hint := []uint64{0, rng.Uint64N(last), ^uint64(0)}[rng.IntN(3)]
				fmt.Fprintf(&trace, " rejected(%d,%d,%d)", r.prev, hint, r.epoch)
				if p.Rejected(r.prev, hint, 10*r.entries, r.epoch, floor, last) {
					if r.prev > max(before.Match, floor) {
						t.Fatalf("seed %d: gave up at %d: %+v after%s", seed, r.prev, before, trace.String())
					}
					p.Install()
				} else if r.epoch == before.Epoch && p.Next >= before.Next && before.State == Probing && (!p.climbed || before.climbed) {
					t.Fatalf("seed %d: the search does not move: %+v after%s", seed, p, trace.String())
				}
			}
			bytes := 0
			for _, r := range inflight {
				bytes += 10 * r.entries
			}
			switch {
			case p.Match >= p.Next, p.Match < before.Match && p.Match > 0, p.Next > last+1,
				p.Inflight != len(inflight), p.Inflight > p.Window, p.bytes != bytes,
				p.Epoch < before.Epoch, p.Next <= floor:
				t.Fatalf("seed %d: %+v after%s", seed, p, trace.String())
			}
		}
	}
}

// search simulates a leader that probes a follower to find the last entry that their logs have in
// common. It returns the number of round trips, and the previous-entry index of the last probe.
func search(t *testing.T, last, floor, common uint64, hint func() uint64) (trips int, prev uint64) {
	t.Helper()
	p := New(last, 4)
	for p.State == Probing {
		if !p.Wants(last, false) {
			t.Fatalf("the search stands still: %v", &p)
		}
		prev = p.Next - 1
		if prev < floor {
			t.Fatalf("probes %d below the floor %d", prev, floor)
		}
		entries := 0
		if !p.ProbesEmpty() {
			entries = int(min(searchSlack, last-prev))
		}
		p.Sent(entries, 10*entries, 0)
		trips++
		if trips > 200 {
			t.Fatalf("the search does not end: %v", &p)
		}
		if prev <= common {
			common = max(common, prev+uint64(entries))
			p.Acked(prev+uint64(entries), 10*entries, p.Epoch)
		} else if p.Rejected(prev, hint(), 10*entries, p.Epoch, floor, last) {
			t.Fatalf("needs a snapshot, though entry %d above the floor %d is shared", common, floor)
		}
	}
	if p.State != Streaming || p.Next != p.Match+1 {
		t.Fatalf("after the search: %v", &p)
	}
	return trips, prev
}

// When a follower's log has diverged, the leader finds the last common entry in a logarithmic
// number of round trips. The leader needs no snapshot, and resends few entries.
func TestProgressSearch(t *testing.T) {
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		last := 1 + rng.Uint64N(1<<(1+rng.IntN(21)))
		common := rng.Uint64N(last + 1)
		if rng.IntN(2) == 0 {
			common = last - min(last, rng.Uint64N(100)) // most logs differ at the end
		}
		floor := rng.Uint64N(common + 1)
		follower := common + rng.Uint64N(2*last) // the follower's last entry
		trips, prev := search(t, last, floor, common, func() uint64 { return follower })
		name := fmt.Sprintf("seed %d: last %d floor %d common %d follower %d", seed, last, floor, common, follower)
		if most := 2*bits.Len64(last) + 3; trips > most {
			t.Errorf("%s: %d round trips, want %d at most", name, trips, most)
		}
		if prev+searchSlack < common {
			t.Errorf("%s: the leader resends entries from index %d on", name, prev+1)
		}
	}
}

// If a follower merely lags behind, the leader finds the end of the follower's log in two round
// trips. The leader uses the last index that the follower reports in its rejection.
func TestProgressSearchBehind(t *testing.T) {
	for _, follower := range []uint64{0, 1, 500, 999_999} {
		trips, prev := search(t, 1_000_000, 0, follower, func() uint64 { return follower })
		if trips != 2 || prev != follower {
			t.Errorf("follower at %d: %d round trips, last probe %d", follower, trips, prev)
		}
	}
}

// The search for the last common entry ends in a logarithmic number of round trips even if the
// follower reports wrong last indexes.
func TestProgressSearchHostileHints(t *testing.T) {
	for seed := range uint64(2000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		last := 1 + rng.Uint64N(1<<20)
		common := rng.Uint64N(last + 1)
		floor := rng.Uint64N(common + 1)
		trips, _ := search(t, last, floor, common, func() uint64 {
			return []uint64{0, 1, floor, rng.Uint64N(last + 1), last, ^uint64(0)}[rng.IntN(6)]
		})
		if most := 2*bits.Len64(last) + 3; trips > most {
			t.Errorf("seed %d: last %d floor %d common %d: %d round trips, want %d at most", seed, last, floor, common, trips, most)
		}
	}
}

// A new search for the last common entry starts with a step of one, however far an earlier search
// had stepped back.
func TestProgressSearchAgain(t *testing.T) {
	p := New(100_000, 4)
	for _, hint := range []uint64{99_999, 99_998, 99_996, 99_992} {
		p.do(t, "sent 0")
		p.do(t, fmt.Sprintf("rejected %d %d", p.Next-1, hint))
	}
	p.do(t, "sent 0")
	p.do(t, fmt.Sprintf("acked %d 0", p.Next-1))
	if p.State != Streaming {
		t.Fatalf("after the first search: %v", &p)
	}
	p.do(t, "sent 5")
	prev := p.Next - 1
	p.do(t, "sent 1")
	p.do(t, fmt.Sprintf("rejected %d %d", prev, prev))
	if p.Next != prev {
		t.Errorf("the second search begins at %d, want %d", p.Next-1, prev-1)
	}
}
