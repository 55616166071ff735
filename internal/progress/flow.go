package progress

import "time"

// This file chooses how many requests may be in flight to a follower.

const (
	// Requests in flight count as large if they have more than largeBytes on average. More of them
	// may follow until bulkBytes are in flight.
	largeBytes = RequestBytes / 4
	bulkBytes  = 8 << 20
)

// Flow is the state of the requests to one follower, as far as it decides on the window.
type Flow struct {
	Ordinary int  // the transport's own window
	Depth    int  // the most requests that the pipeline takes; 0 if it takes no extra ones now
	IsSingle bool // the requests go as single calls, without a pipeline

	IsDistant bool // the round trip outweighs a write to the disk
	IsShared  bool // the groups of a host share the line, and a budget of bytes

	Requests int           // the requests in flight
	Bytes    int           // their size; at a distance, with those of the other groups
	Waited   time.Duration // how long the leader has been waiting for the next answer

	Patience time.Duration // an answer that takes longer is late on any route
	MaxQueue time.Duration // how long large requests may queue, perhaps in front of heartbeats
}

// Window returns how many requests may be in flight, and whether a long line has idle time that
// even a request without entries may use.
func (f *Flow) Window(r *Route) (window int, isIdle bool) {
	deep := max(f.Ordinary, f.Depth)
	switch {
	case f.IsSingle:
		// A second request would only wait for the first. Built later, it carries more entries.
		return 1, false
	case f.Depth == 0:
		return f.Ordinary, false
	case f.IsDistant && r.HasRoom(f.Bytes, f.Waited, f.Patience):
		return deep, true
	case f.wantsMoreBulk() && r.Drains(f.Bytes, f.Waited, f.MaxQueue):
		return deep, false
	default:
		return f.Ordinary, false
	}
}

// wantsMoreBulk reports whether more large requests would help. Unlike small ones, they can't grow
// much by waiting, so only several of them fill a fast line, or share a sync of the follower.
func (f *Flow) wantsMoreBulk() bool {
	areLarge := f.Bytes > f.Requests*largeBytes
	return areLarge && f.Bytes < bulkBytes && !f.IsShared
}
