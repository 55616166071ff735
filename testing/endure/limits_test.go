package endure_test

// This file has the accepted limits of the library. Each widens a bound for the rows that show it.

// allowance is what a limit adds to the bounds.
type allowance struct{ connections, goroutines, heap, log int64 }

// heldRequests is for a server whose disk is slow or hangs. It keeps each request that waits for the
// disk, although the leader has given up and closed the connection. Once the term has changed, even
// heartbeats wait, each with a goroutine. Only the transport's limits bound those requests.
// hashicorp/raft holds them without any limit.
func (r row) heldRequests() allowance {
	const (
		connections, connectionBytes = 1024, 128 << 10
		groupCalls, groupCallBytes   = 4096, 8 << 10
	)
	switch {
	case r.part != disk:
		return allowance{}
	case r.setup == host: // its groups share their connections, and it gives up leading some
		return allowance{goroutines: groupCalls + 512, heap: groupCalls * groupCallBytes}
	case r.victim != leader && r.form == ends: // the term does not change
		return allowance{connections: connections}
	default:
		return allowance{connections: connections, goroutines: connections, heap: connections * connectionBytes}
	}
}

// lateSnapshot is for a server whose FSM is slow. A snapshot waits until the FSM has applied the range
// of entries that it was given, so the log keeps that range beside the backlog. A range has up to
// MaxAppendEntries entries, like a batch of hashicorp/raft.
func (r row) lateSnapshot() allowance {
	const rangeEntries = 64
	if r.part != apply || r.degree != half {
		return allowance{}
	}
	return allowance{log: rangeEntries * int64(r.commandSize())}
}
