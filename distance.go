package raft

import (
	"math"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/progress"
	"github.com/hashicorp/raft/internal/writequeue"
)

// This file adapts replication to the distance of the followers, so that a call does not wait for the
// round trip of the calls before it.
//
// A follower is distant if its shortest round trip is at least farTrip, and no shorter than a write to
// the leader's disk. If follower and pipeline belong to this library, the leader sends that follower
// extra requests beyond the ordinary window, while progress.Route finds room on the line. If a
// majority is that distant, batches (pace.Pace) and rounds of reads (reads.go) are spread over the
// round trip. Nothing changes for near followers: fewer and larger requests serve them best.

const (
	// farTrip is the shortest round trip of a distant follower.
	farTrip = 750 * time.Microsecond

	// maxDepth is the most requests in flight to a distant follower. A follower reads no more from a
	// connection before it answers.
	maxDepth = writequeue.MaxUnanswered
)

// distance is the leader's state for one peer that depends on how far away the peer is.
type distance struct {
	route progress.Route

	// takesExtra is true once a session has shown that peer and pipeline take extra requests. It
	// outlasts a session that a group ends for being idle, but not a session that fails.
	takesExtra bool

	dueRound    uint64   // a round of reads that the peer is still to get through the pipeline; 0 if none
	awaitsFirst []uint64 // indexes below peer.awaits that other callers on a distant peer wait for
}

func (l *leadership) isDistant(p *peer) bool {
	return p.route.Shortest >= max(farTrip, l.writer.times.usual)
}

// extraDepth returns how many requests may be in flight in this session if the peer is distant, or 0
// if the session takes no extra requests. A small MaxRPCsInFlight leaves no room for them.
func (rep *replicator) extraDepth() int {
	if depth := int(rep.depth.Load()); depth > defaultWindow && rep.capabilities&ChecksCommit != 0 {
		return depth
	}
	return 0
}

// bytesOnLine returns the size of the entries in flight to the peer. Groups share the line to a host,
// so the entries of all groups count.
func (p *peer) bytesOnLine() int {
	if p.lanes != nil {
		return p.lanes.Current.InFlight() + p.lanes.CatchUp.InFlight()
	}
	return p.progress.Unanswered()
}

// widen sets a peer's window for the next request, and reports whether the line has room for extra
// requests.
func (l *leadership) widen(p *peer) bool {
	p.progress.Window = l.window
	rep := p.replicator
	if !p.takesExtra || rep == nil || !l.isDistant(p) || len(rep.reqs) == cap(rep.reqs) {
		return false
	}
	var waited time.Duration
	if p.progress.Inflight > 0 {
		waited = l.now.Sub(rep.waits)
	}
	depth := rep.extraDepth()
	if depth == 0 || !p.route.HasRoom(p.bytesOnLine(), waited, l.conf().HeartbeatTimeout/2) {
		return false
	}
	p.progress.Window = max(l.window, depth)
	return true
}

// wantsRequest reports whether a peer should get another request now. last is the last entry that the
// request may carry. A round of reads does not take a place in the window that entries may need.
func (l *leadership) wantsRequest(p *peer, last uint64) bool {
	hasRoom := l.widen(p) || p.progress.Inflight == 0
	return p.progress.Wants(last, l.mustTellCommit(p) || hasRoom && p.dueRound > l.reads.confirmed)
}

// majorityTrip returns the round trip to the nearest majority of the voters, or 0 unless that majority
// is distant and takes extra requests.
func (l *leadership) majorityTrip() time.Duration {
	isFarVoter := func(p *peer) bool { return p.takesExtra && p.server.Suffrage == Voter && l.isDistant(p) }
	if !slices.ContainsFunc(l.peers, isFarVoter) {
		return 0
	}
	const unknown = math.MaxInt64
	trip := -quorumValue(l.voters, func(id ServerID) time.Duration { // negated, so that a majority has at most this trip
		if id == l.localID {
			return 0
		}
		if p := l.peer(id); p != nil && !p.silent && p.route.Shortest > 0 {
			return -p.route.Shortest
		}
		return -unknown
	})
	isAsNear := func(p *peer) bool { return isFarVoter(p) && p.route.Shortest/2 <= trip }
	if trip == unknown || trip < farTrip || !slices.ContainsFunc(l.peers, isAsNear) {
		return 0
	}
	return trip
}

// keepAwaited is called before a caller on a distant peer begins to wait for index. It keeps the lower
// of that index and peer.awaits in awaitsFirst, so that a later call does not postpone the notice for
// an earlier one. Entries that have not been sent yet will share a request, and so a notice.
func (p *peer) keepAwaited(index uint64) {
	first := min(index, p.awaitedIndex)
	if first > p.progress.SentCommit && first < p.progress.Next && len(p.awaitsFirst) < maxDepth && !slices.Contains(p.awaitsFirst, first) {
		p.awaitsFirst = append(p.awaitsFirst, first)
	}
}

// awaitsCommit reports whether a caller on the peer waits for an index up to known, and the peer has
// not been told yet that the index is committed.
func (p *peer) awaitsCommit(known uint64) bool {
	told := p.progress.SentCommit
	p.awaitsFirst = slices.DeleteFunc(p.awaitsFirst, func(index uint64) bool { return index <= told })
	return told < p.awaitedIndex && p.awaitedIndex <= known || len(p.awaitsFirst) > 0 && slices.Min(p.awaitsFirst) <= known
}
