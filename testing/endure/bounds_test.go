package endure_test

import (
	"fmt"
	"time"
)

// This file says what a run may use. No bound keeps growing while the fault lasts, but for the log of
// the victim. limits_test.go has the exceptions.

const (
	mib = 1 << 20

	// pinBytes is what a leader keeps for a follower that gets a snapshot, unless it measures the disk
	// of its log.
	pinBytes = 512 * mib

	// silentFor is how long it keeps them for a follower that does not answer.
	silentFor = 2 * time.Minute

	// A leader admits so many bytes of unapplied entries, and of proposals that wait for an index.
	unappliedBytes, queueBytes = 64 * mib, 32 * mib

	// batchBytes is the size of the largest write to a log.
	batchBytes = 4 * mib

	// cachedBytes is a server's cache of recent entries, and as much for those in transit.
	cachedBytes = 2 * 12 * mib

	// idleBytes is the heap of a cluster without entries, which is mostly buffers of connections.
	idleBytes = 12 * mib

	// A healthy cluster has about half as many goroutines, and a server far fewer connections.
	usualGoroutines, usualConnections = 250, 50

	// maxSnapshots are the two that a server keeps, one that it takes, and one that it receives.
	maxSnapshots = 4

	// maxDials is how often in a minute a server may dial one other: 40 times a second.
	maxDials = 40 * 60

	// maxLines is how often in a minute a server may log one message. A host logs it five times in
	// 10 s, and then a count. A minute touches seven of those periods.
	maxLines = 7 * (5 + 1)
)

// diskSize returns the size of a server's disk. Where a leader keeps entries for the victim, a voter's
// disk is too small for an hour of the highest load. No other disk fills.
func (r row) diskSize(id string) int64 {
	if id == nonvoterID || !r.pinsLog() {
		return 64 << 30
	}
	return 640 * mib
}

// usualLog is the manual's bound of a log: TrailingLogs, and the writes between two snapshots.
func (r row) usualLog() int64 { return r.bytesIn(shortCount*interval + betweenSnapshots + 2*interval) }

// filesFor returns the bytes of the files that may hold a log. A host cleans its files once they have
// twice the size of the live log.
func (r row) filesFor(log int64) int64 {
	if r.setup == host {
		log *= 2
	}
	return log + 6*segmentSize
}

// maxLog returns the bound of a server's log while the fault lasts.
func (r *run) maxLog(s *server) int64 {
	isVictim := s == r.faulty
	switch {
	case r.pinsLog() && r.setup.measuresLog() && s.isVoter():
		// A leader keeps entries for a follower until its disk is low, but not until that is full.
		return r.diskSize(s.ID) - r.diskSize(s.ID)/32
	case r.pinsLog() && s.isVoter():
		return r.filesFor(r.usualLog() + pinBytes)
	case isVictim && r.part == disk:
		// A compaction waits for the write in flight, and the next one.
		return r.filesFor(r.usualLog() + 2*batchBytes)
	case isVictim && r.part == persist && r.degree == half:
		// A snapshot frees only the entries from before its Persist.
		return r.filesFor(r.usualLog() + r.bytesIn(2*slowPersist))
	case isVictim && r.part == persist:
		// The manual says that the log grows while a Persist hangs.
		return r.filesFor(r.usualLog() + r.bytesAfter(s, s.Raft.Status().SnapshotIndex))
	case isVictim && r.part == apply:
		// The manual says that the log grows with the backlog of the FSM.
		return r.filesFor(r.usualLog() + r.bytesAfter(s, s.Raft.AppliedIndex()) + r.lateSnapshot().log)
	case r.part == link:
		// A leader keeps entries for a follower that gets a snapshot, until that has been silent.
		return r.filesFor(r.usualLog() + r.bytesIn(silentFor+betweenSnapshots))
	case r.victim == leader && r.part == apply:
		// The queued proposals arrive at once when the leader's FSM speeds up.
		return r.filesFor(r.usualLog() + queueBytes)
	default:
		return r.filesFor(r.usualLog())
	}
}

// bytesAfter returns the bytes of a server's entries after an index.
func (r *run) bytesAfter(s *server, index uint64) int64 {
	return int64(max(s.Raft.LastIndex(), index)-index) * int64(r.commandSize())
}

func (r *run) checkLogIsShort(s *server) error {
	if size, usual := s.logSize(), r.filesFor(r.usualLog()); size > usual {
		return fmt.Errorf("the log of %s has %d KiB, and usually at most %d", s.ID, size>>10, usual>>10)
	}
	return nil
}

// maxHeap returns the bound of the heap of all servers together. A light load does not fill the
// caches, so they count only as far as there are entries.
func (r *run) maxHeap() int64 {
	cached := min(cachedBytes, r.bytesIn(time.Duration(r.clients.progress().proposed)*interval)*9/8)
	bound := idleBytes + cached*int64(len(r.servers)) + r.heldRequests().heap
	if r.victim == leader && r.part == apply {
		bound += unappliedBytes + queueBytes
	}
	return bound
}

// abandonedConnections is how many connections may linger at the far end of a faulty link. The leader
// gives one up about every second, and its end waits behind the bytes that the link has not carried.
const abandonedConnections = 600

// maxGoroutines returns the bound of the goroutines of all servers together.
func (r row) maxGoroutines() int64 {
	if r.part == link {
		return usualGoroutines + abandonedConnections
	}
	return usualGoroutines + r.heldRequests().goroutines
}

// maxConnections returns the bound of a server's open connections.
func (r row) maxConnections() int64 {
	if r.part == link {
		return usualConnections + abandonedConnections
	}
	return usualConnections + r.heldRequests().connections
}
