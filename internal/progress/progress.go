// Package progress tracks how much of the leader's log a follower has, and decides what to send
// next.
//
// The leader probes a follower with one request at a time until it finds the last common entry. It
// steps back by doubling distances and then bisects, so the number of round trips is logarithmic in
// the divergence. It then streams entries, limited by bytes and by a window of requests. A follower
// that needs compacted entries gets a snapshot. A follower that has lost its disk is detected even
// in an idle cluster: its heartbeat responses report a last index below what it acknowledged, and
// the leader probes again (Distrust).
package progress

import "fmt"

// Progress is the leader's view of one follower's log. It is a state machine without side effects;
// package raft sends the requests that it calls for.
//
//	            acked                       probing:   one request at a time
//	probing ───────────► streaming          streaming: a window of requests
//	   ▲  ▲ rejected, failed │              installing: a snapshot is under way
//	   │  └──────────────────┘
//	   └──────── installing ◄── the follower needs what was compacted
//
// Invariant: Match < Next.
type Progress struct {
	State State
	Match uint64 // the follower's log is known to equal the leader's through this index
	Next  uint64 // the next entry to send

	Inflight int // unanswered requests
	bytes    int // the total size of the entries in unanswered requests
	awaited  int // the value of bytes when the wait for the next answer began
	Window   int // how many requests may be unanswered while streaming

	// Fetching is true while the replicator reads a request's entries from the store, so that their
	// number is not known yet.
	Fetching bool

	// Epoch is incremented whenever probing restarts. The search for the last common entry ignores
	// responses to requests of an earlier epoch.
	Epoch int

	// These fields track the search for the last common entry. ceiling is the highest index that
	// may still match. step is how far the last probe moved back, and doubles with each rejection.
	// Once a probe matches below ceiling, the search bisects.
	ceiling   uint64
	step      uint64
	Searching bool

	// climbed is true if the search has already moved above Match once, after the follower rejected
	// a probe at Match.
	climbed bool

	verified uint64 // the index that Verify has last asked for

	SentCommit uint64 // the highest commit index sent to the follower
}

// State is the mode of replication to a follower: probes, a stream of entries, or a snapshot.
type State int

const (
	Probing State = iota
	Streaming
	Installing
)

func (s State) String() string {
	return [...]string{"probing", "streaming", "installing"}[s]
}

func (p *Progress) String() string {
	return fmt.Sprintf("%v match=%d next=%d inflight=%d", p.State, p.Match, p.Next, p.Inflight)
}

const (
	// windowBytes limits the total size in bytes of the entries in unanswered requests to one
	// follower.
	windowBytes = 16 << 20

	// searchSlack ends the search for the last common entry early. Once the search has narrowed to
	// this many entries, resending them is cheaper than further probes.
	searchSlack = 64
)

// New returns the leader's initial replication state for a follower. The leader's first request
// will probe whether the follower has the entry at index last. window limits the number of
// unanswered requests.
func New(last uint64, window int) Progress {
	return Progress{Next: last + 1, ceiling: last, Window: window}
}

// Wants reports whether the leader should send a request now. That request may be a probe, or may
// carry entries up to the index last. If tellCommit is set, a new commit index is also a reason to
// send one.
func (p *Progress) Wants(last uint64, tellCommit bool) bool {
	switch p.State {
	case Probing:
		return p.Inflight == 0 && !p.Fetching
	case Streaming:
		return !p.Fetching && p.Inflight < p.Window && p.bytes < windowBytes && (p.Next <= last || tellCommit)
	default:
		return false
	}
}

// ProbesEmpty reports whether the next request should carry no entries, because the leader is still
// searching for the last common entry.
func (p *Progress) ProbesEmpty() bool { return p.State == Probing && p.Searching && p.Next > 1 }

// Unanswered is how many bytes of entries are in requests that have not been answered.
func (p *Progress) Unanswered() int { return p.bytes }

// Awaited is at least the size of the oldest unanswered request. Unlike Unanswered, it does not
// grow with the requests that pile up behind an overdue one.
func (p *Progress) Awaited() int { return p.awaited }

// Sent counts an AppendEntries request as in flight, given the number and total size of its entries
// and its commit index. While streaming it advances the next index to send.
func (p *Progress) Sent(entries, bytes int, commit uint64) {
	if p.Inflight == 0 {
		p.awaited = bytes
	}
	p.Inflight++
	p.bytes += bytes
	p.SentCommit = max(p.SentCommit, commit)
	if p.State == Streaming {
		p.Next += uint64(entries)
	}
}

// Fetched records that a request's entries have been read from the log store. Its arguments are the
// number of entries, their total size, and the request's commit index. Fetched counts the bytes as
// in flight and, while streaming, advances the next index to send.
func (p *Progress) Fetched(entries, bytes int, commit uint64) {
	p.Fetching = false
	p.SentCommit = max(p.SentCommit, commit)
	p.bytes += bytes
	p.awaited = p.bytes
	if p.State == Streaming {
		p.Next += uint64(entries)
	}
}

// Acked handles a successful AppendEntries response: it raises the follower's match index to match
// and, after a probe, chooses the next probe or starts streaming. bytes is the size of the
// request's entries, and epoch the value of p.Epoch when it was sent.
func (p *Progress) Acked(match uint64, bytes, epoch int) {
	p.Replied(bytes)
	if match > p.Match {
		p.Match, p.climbed = match, false
	}
	p.Next = max(p.Next, p.Match+1)
	if epoch != p.Epoch || p.State != Probing {
		return
	}
	if p.Searching && p.ceiling > p.Match+searchSlack {
		p.bisect()
		return
	}
	p.State, p.Searching, p.step, p.Next = Streaming, false, 0, p.Match+1
}

// Rejected handles a rejected AppendEntries request. It chooses the next index to probe, or returns
// true if the follower needs a snapshot. prev is the request's PrevLogEntry, and hint is the last
// index that the follower has reported. bytes is the size of the request's entries. epoch is the
// value that p.Epoch had when the request was sent. The leader knows the terms of the entries from
// floor to last.
func (p *Progress) Rejected(prev, hint uint64, bytes, epoch int, floor, last uint64) (needsSnapshot bool) {
	p.Replied(bytes)
	if epoch != p.Epoch {
		return false
	}
	switch {
	case prev > max(p.Match, floor):
	case prev <= p.Match && hint > prev && !p.climbed:
		// The follower has compacted the entry that it acknowledged, so its log is ahead of Match.
		// Search upward.
		p.Epoch++
		p.State, p.Searching, p.step, p.climbed = Probing, true, 1, true
		p.ceiling = min(hint, last)
		p.probeAt(p.ceiling)
		return false
	case prev <= p.Match && hint < prev && prev > floor:
		p.Match = 0 // the follower has lost acknowledged entries, so nothing is known about its log
	default:
		return true // the leader has no earlier entry to probe with
	}
	p.Epoch++
	p.State = Probing
	p.ceiling = min(prev-1, max(hint, p.Match)) // clamp the hint, which may be wrong
	if p.Searching && p.step == 0 {
		p.bisect()
		return false
	}
	p.Searching = true
	p.step = max(1, 2*p.step)
	p.probeAt(max(p.Match, floor, min(p.ceiling, prev-min(prev, p.step))))
	return false
}

// bisect takes one step of the binary search for the last entry that leader and follower share: the
// next probe is halfway between the known match and the highest possible one.
func (p *Progress) bisect() {
	p.step = 0
	p.probeAt(p.Match + (p.ceiling-p.Match+1)/2)
}

func (p *Progress) probeAt(prev uint64) { p.Next = prev + 1 }

// Failed forgets all requests in flight to the follower, whose responses will never arrive, and
// falls back from streaming to probing.
func (p *Progress) Failed() {
	p.Inflight, p.Fetching = 0, false
	p.bytes, p.awaited = 0, 0
	p.Epoch++
	if p.State == Streaming {
		p.State = Probing
		p.Next, p.ceiling = p.Match+1, p.Match
		p.Searching, p.step = false, 0
	}
}

// Distrust resets the follower's match index to 0. The follower may still have most entries, so
// probing restarts at index prev, unless a snapshot is being sent. The probes carry entries, so
// they can overwrite conflicting entries in the follower's log. This matters for a hashicorp/raft
// follower, which keeps a deposed leader's entries even after installing a snapshot.
func (p *Progress) Distrust(prev uint64) {
	p.Match = 0
	if p.State != Installing {
		p.Restart(prev)
	}
}

// Install marks the follower as receiving a snapshot, which pauses the sending of entries.
func (p *Progress) Install() {
	p.State = Installing
	p.Epoch++
}

// Installed raises the follower's match index to the index of the snapshot that it has installed,
// and resumes probing from there.
func (p *Progress) Installed(index uint64) {
	p.Match = max(p.Match, index)
	p.Restart(p.Match)
}

// Restart makes the leader probe the follower's log again, one request at a time. The first probe
// asks whether the follower has the entry at prev.
func (p *Progress) Restart(prev uint64) {
	p.State = Probing
	p.Epoch++
	p.Next, p.ceiling = max(prev, p.Match)+1, max(prev, p.Match)
	p.Searching, p.step = false, 0
}

// Verify makes the probe after a failure an empty one for the index last, at which the follower
// says that its log ends. Only an acknowledgement may have been lost, and the entries may not get
// through a second time. Verify asks once for an index, because the entry may be a deposed leader's.
func (p *Progress) Verify(last uint64) {
	if p.State != Probing || p.Searching || last <= p.Match || last == p.verified {
		return
	}
	p.Restart(last)
	p.Searching, p.step, p.verified = true, 1, last // after a rejection, step back as usual
}

func (p *Progress) Replied(bytes int) {
	if p.Inflight <= 0 {
		panic(fmt.Sprintf("raft: assertion failed: reply to a request that was not sent: %v", p))
	}
	p.Inflight--
	p.bytes -= bytes
	p.awaited = p.bytes
}
