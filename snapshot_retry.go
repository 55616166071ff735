package raft

import (
	"errors"
	"time"

	"github.com/hashicorp/raft/internal/again"
	"github.com/hashicorp/raft/internal/progress"
)

// This file decides when a leader retries a failed snapshot transfer. The more work the failures have wasted, the longer the
// leader waits. The wait ends early if an unreachable peer answers again, or if the peer's disk has space again.

// snapshotRetry is the leader's record of its attempts to give one peer a snapshot.
type snapshotRetry struct {
	wasted        again.Backoff // the backoff, which grows with each failed transfer
	needsSnapshot bool          // the peer needs a snapshot even if its log is complete, because its FSM has no usable state or its history has forked
	offerAt       time.Time     // the earliest time to interrupt replication and send a snapshot, if needsSnapshot is set
	awaitsNewer   bool          // the peer has refused a snapshot, and this leader is taking another
	restores      bool          // the peer's last heartbeat response had the flag Restores
	hasRestored   bool          // a response has had that flag, and the leader has not probed the peer since
}

// These constants bound the backoff after a failed transfer. A slow transfer lengthens the pause further.
const (
	minSnapshotPause = 10 * time.Millisecond
	maxSnapshotPause = 15 * time.Second
)

// pauseSnapshots delays the next attempt after a failed one. If more than one snapshot transfer has failed, the pause
// is at least as long as the last transfer took, up to maxTakePause.
func (l *leadership) pauseSnapshots(p *peer, failed *outgoingSnapshot, err error) {
	l.backOff(p, l.conf().HeartbeatTimeout)
	if !errors.Is(err, errNoneToSend) {
		pause := p.wasted.Delay(minSnapshotPause, maxSnapshotPause)
		if pause > minSnapshotPause {
			pause = max(pause, min(l.now.Sub(failed.sent), maxTakePause))
		}
		p.wasted.Fail()
		p.retryAt = l.now.Add(pause)
	}
	if p.needsSnapshot && p.progress.Match > 0 && p.progress.Match >= l.log.floor.index { // the peer can take entries meanwhile
		p.offerAt = l.now.Add(max(p.retryAt.Sub(l.now), restoreRetry))
		p.progress.Restart(p.progress.Match)
	}
}

// awaitsRestore reports whether a peer's restore holds the next transfer back. A restore may
// outlast any timeout of the transport. Log compaction pauses meanwhile, or the peer would need a
// newer snapshot each time, and would never catch up. After the restore, a probe shows whether it
// has succeeded. The leader stops waiting for a peer that has been silent for partLifetime.
func (l *leadership) awaitsRestore(p *peer) bool {
	switch isAlive := l.now.Sub(p.contact) < partLifetime; {
	case isAlive && (p.restores || p.hasRestored && p.silent):
		p.pinned = true
	case isAlive && p.hasRestored:
		p.hasRestored = false
		p.progress.Restart(l.log.last.index)
	default:
		if p.pinned {
			p.pinned = false
			l.compactLog()
		}
		return false
	}
	return true
}

// retrySnapshots handles a heartbeat response. If the peer is reachable again or has disk space again, the backoff for
// failed snapshot transfers ends. If the peer asks for a snapshot and an attempt is due, a transfer starts. The peer
// gets entries between the attempts, since the majority may depend on it.
func (l *leadership) retrySnapshots(p *peer, resp *AppendEntriesResponse) {
	if p.silent || p.reported&^resp.Capabilities&(DiskLow|DiskFull) != 0 {
		p.wasted.Reset()
		p.retryAt, p.offerAt = time.Time{}, time.Time{}
	}
	p.restores = resp.Capabilities&Restores != 0
	p.hasRestored = p.hasRestored || p.restores
	p.needsSnapshot = resp.NoRetryBackoff
	if p.needsSnapshot && p.progress.State != progress.Installing && !l.now.Before(p.offerAt) {
		p.offerAt = l.now.Add(l.conf().HeartbeatTimeout)
		p.progress.Install()
	}
}
