package raft

import (
	"errors"
	"time"

	"github.com/hashicorp/raft/internal/node/again"
	"github.com/hashicorp/raft/internal/protocol/progress"
)

// This file decides when a leader sends a peer a snapshot again. The more work the failures have
// wasted, the longer the leader waits. The wait ends early if an unreachable peer answers again, or
// if the peer's disk has space again.

// peerInstall is the leader's record of its attempts to give one peer a snapshot.
type peerInstall struct {
	outgoing  *outgoingSnapshot // the snapshot being sent; nil if none
	canResume bool              // the peer can report how many bytes of a snapshot it has received
	installed uint64            // the index of the snapshot that the peer has installed, until it takes the entries after it
	restore   peerRestore

	wasted      again.Backoff // grows with each failed transfer
	noSpaceAt   time.Time     // when the last transfer failed, if the peer had no space for it
	awaitsNewer bool          // the peer has refused a snapshot, and this leader is taking another

	// needsSnapshot is true if the peer needs a snapshot even if its log is complete, because its
	// FSM has no usable state or its history has forked. offerAt is then the earliest time to
	// interrupt replication for one.
	needsSnapshot bool
	offerAt       time.Time
}

// peerRestore is what the flag Restores in heartbeat responses has told the leader.
type peerRestore int

const (
	notRestoring    peerRestore = iota
	stillRestoring              // the last response had the flag
	mayHaveRestored             // an earlier one had it, and the leader has not probed the peer since
)

const (
	// The bounds of the backoff after a failed transfer.
	minSnapshotPause = 10 * time.Millisecond
	maxSnapshotPause = 15 * time.Second

	maxUnfitPause = 10 * time.Minute // caps the pause after a snapshot that did not fit

	// failedTransferCleanupTime is how long a follower may take to delete the part of a snapshot
	// that did fit, and to measure its disk again.
	failedTransferCleanupTime = 5 * spaceInterval
)

func (in *peerInstall) begin(out *outgoingSnapshot) {
	in.outgoing = out
	out.isCounted.Store(in.canResume)
}

// end records that the running transfer has reported its result.
func (in *peerInstall) end() { in.outgoing = nil }

// cancel stops the running transfer, if there is one.
func (in *peerInstall) cancel() {
	if in.outgoing != nil {
		close(in.outgoing.over)
		in.end()
	}
}

// succeed records that the peer has installed the snapshot that ends at index.
func (in *peerInstall) succeed(index uint64) {
	*in = peerInstall{installed: index, canResume: in.canResume, offerAt: in.offerAt}
}

// fail returns the pause after a transfer that has failed after the time took. From the second
// failure on, the pause is at least that time, up to maxTakePause. A snapshot that did not fit gets
// such a pause at once.
func (in *peerInstall) fail(now time.Time, took time.Duration, lacksSpace bool) time.Duration {
	pause := in.wasted.Delay(minSnapshotPause, maxSnapshotPause)
	if pause > minSnapshotPause {
		pause = max(pause, min(took, maxTakePause))
	}
	in.noSpaceAt = time.Time{}
	if lacksSpace && in.restore == notRestoring { // a snapshot that was restored did fit
		in.noSpaceAt = now
		pause = max(pause, min(took, maxUnfitPause))
	}
	in.wasted.Fail()
	return pause
}

// forgive ends the backoff, and reports whether the last transfer had failed for lack of space.
func (in *peerInstall) forgive() (hadNoSpace bool) {
	hadNoSpace = !in.noSpaceAt.IsZero()
	in.wasted.Reset()
	in.noSpaceAt, in.offerAt = time.Time{}, time.Time{}
	return hadNoSpace
}

// hasGainedSpace reports whether the flags that a peer no longer reports show more disk space.
func (in *peerInstall) hasGainedSpace(now time.Time, clearedFlags Capabilities) bool {
	if in.noSpaceAt.IsZero() {
		return clearedFlags&(DiskLow|DiskFull) != 0
	}
	// A snapshot did not fit, so room for commands alone is not enough. The peer also frees space
	// by deleting the part of a transfer that did fit. That space is not new, so no transfer may be
	// running, and the last one's cleanup must be over.
	return clearedFlags&DiskLow != 0 && in.outgoing == nil && now.Sub(in.noSpaceAt) >= failedTransferCleanupTime
}

// awaitsSpace reports whether a peer can take no entries until it has disk space for a snapshot. A
// peer that only asks for a snapshot gets entries between the attempts.
func (in *peerInstall) awaitsSpace(pr *progress.Progress) bool {
	return !in.noSpaceAt.IsZero() && pr.State == progress.Installing && !in.needsSnapshot && !in.isRestoring()
}

// hearCapabilities notes whether the peer can resume a transfer, if this leader can ask it to.
func (in *peerInstall) hearCapabilities(flags Capabilities, canAsk bool) {
	in.canResume = in.canResume || flags&CountsArrived != 0 && canAsk
	if in.canResume && in.outgoing != nil {
		in.outgoing.isCounted.Store(true)
	}
}

// hearHeartbeat notes whether the peer restores a snapshot, or asks for one.
func (in *peerInstall) hearHeartbeat(resp *AppendEntriesResponse) {
	if resp.Capabilities&Restores != 0 {
		in.restore = stillRestoring
	} else if in.restore == stillRestoring {
		in.restore = mayHaveRestored
	}
	in.needsSnapshot = resp.NoRetryBackoff
}

// hearAck notes that the peer has taken entries up to match, of a log that ends at last.
func (in *peerInstall) hearAck(match, last uint64) {
	if match > in.installed || match == last {
		in.installed = 0 // the snapshot has helped, and may help again after the loss of a disk
	}
}

// isRepeated reports, once, that the peer had already installed the snapshot that ends at index.
func (in *peerInstall) isRepeated(index uint64) bool {
	if index != in.installed {
		return false
	}
	in.installed = 0
	return true
}

func (in *peerInstall) isRestoring() bool { return in.restore == stillRestoring }

func (in *peerInstall) mayBeRestoring(isSilent bool) bool {
	return in.isRestoring() || in.restore == mayHaveRestored && isSilent
}

// takeRestored reports, once, that the peer has ended a restore and must be probed.
func (in *peerInstall) takeRestored() bool {
	if in.restore != mayHaveRestored {
		return false
	}
	in.restore = notRestoring
	return true
}

func (in *peerInstall) expectNewer()               { in.awaitsNewer = true }
func (in *peerInstall) postponeOffer(at time.Time) { in.offerAt = at }

// waitsForNewer reports whether the next transfer waits for the snapshot that is being taken.
func (in *peerInstall) waitsForNewer(isComing bool) bool {
	in.awaitsNewer = in.awaitsNewer && isComing
	return in.awaitsNewer
}

// pauseSnapshots delays the next attempt after a failed one. floor is the last compacted index.
func (p *peer) pauseSnapshots(now time.Time, c *Config, failed *outgoingSnapshot, err error, floor uint64) {
	p.session.backOff(now, c.HeartbeatTimeout)
	if !errors.Is(err, errNoneToSend) {
		p.session.holdUntil(now.Add(p.install.fail(now, now.Sub(failed.sent), isRemoteNoSpaceError(err))))
	}
	// The peer gets entries between the attempts, since the majority may depend on it.
	if p.install.needsSnapshot && p.progress.Match > 0 && p.progress.Match >= floor {
		p.install.postponeOffer(now.Add(max(p.session.retryAt.Sub(now), restoreRetry)))
		p.progress.Restart(p.progress.Match)
	}
}

// retrySnapshots handles a heartbeat response, before the peer's other parts have heard of it. If
// the peer asks for a snapshot and an attempt is due, a transfer starts.
func (p *peer) retrySnapshots(now time.Time, c *Config, resp *AppendEntriesResponse) {
	if p.contact.isSilent || p.install.hasGainedSpace(now, p.health.reportedFlags&^resp.Capabilities) {
		if hadNoSpace := p.install.forgive(); hadNoSpace {
			p.health.answersAgain(now, c)
		}
		p.session.resume()
	}
	p.install.hearHeartbeat(resp)
	if p.install.needsSnapshot && p.progress.State != progress.Installing && !now.Before(p.install.offerAt) {
		p.install.postponeOffer(now.Add(c.HeartbeatTimeout))
		p.progress.Install()
	}
}
