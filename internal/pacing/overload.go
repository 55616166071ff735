package pacing

import "time"

// This file decides how many more commands are admitted while an FSM is slow. A leader's
// [Overload] applies to all commands. Calls of Propose first pass their server's [Gate].
//
// A limit in bytes admits hundreds of thousands of small commands. A slow FSM then works on them
// long after their callers have gone. So the leader also limits their number, in a way that never
// refuses a command that hashicorp/raft would admit:
//
//   - The allowance is what the FSM applies in a second, and at least the 130 batches that
//     hashicorp/raft holds for its FSM. Commands are admitted until so many wait to be applied.
//   - hashicorp/raft admits any number of commands that wait for the followers, at the pace of its
//     own disk. So a few more batches may wait for the leader's disk, unless the committed entries
//     alone fill the allowance.
//   - If they do, one command is admitted for each that is applied, however many wait already. A
//     caller then waits for one entry, and not for all those beyond the allowance.

const (
	// A batch has Config.MaxAppendEntries entries, and at least minBatch. hashicorp/raft queues 128
	// batches for its FSM, besides the batch that is being applied and the one that waits for a
	// place.
	minBatch      = 64
	heldBatches   = 130
	batchesToDisk = 4

	// The FSM's speed is measured anew after so many entries, or after it has worked for so long.
	sampleEntries = 256
	sampleTime    = 100 * time.Millisecond

	// maxAllowance keeps the sums within 32 bits. The limits in bytes are reached long before it.
	maxAllowance = 1 << 24
)

// OverloadLog holds the indexes of a leader's log at one moment.
type OverloadLog struct{ Last, Durable, Commit, Applied uint64 }

// isApplying reports whether the FSM has work. It gets only committed, durable entries.
func (l OverloadLog) isApplying() bool { return min(l.Commit, l.Durable) > l.Applied }

// above returns how many entries follow the index lo, up to hi.
func above(lo, hi uint64) int { return int(min(hi-min(lo, hi), 64*maxAllowance)) }

// Overload is the state of one leadership. The zero value takes the FSM for slow until it is measured.
type Overload struct {
	log   OverloadLog
	at    time.Time // when the log was observed
	batch int

	perSecond int           // the FSM's speed in the last complete sample
	worked    time.Duration // how long the FSM has worked in the current sample
	applied   int           // how many entries it has applied in that time

	// ceiling is how many commands may wait while the committed entries fill the allowance: as many
	// as waited when that began. It is 0 at other times.
	ceiling int

	isRationing bool
}

// Observe records the leader's log. The leader calls it whenever the FSM may have got work or
// finished it. maxAppendEntries is the setting of that name.
func (l *Overload) Observe(now time.Time, log OverloadLog, maxAppendEntries int) {
	if l.log.isApplying() {
		l.worked += now.Sub(l.at)
		l.applied += above(l.log.Applied, log.Applied)
	}
	if l.applied >= sampleEntries || l.worked >= sampleTime {
		l.perSecond = int(min(time.Duration(l.applied)*time.Second/max(l.worked, 1), maxAllowance))
		l.worked, l.applied = 0, 0
	}
	l.log, l.at, l.batch = log, now, max(maxAppendEntries, minBatch)
}

func (l *Overload) allowance() int { return max(heldBatches*l.batch, l.perSecond) }

// Room returns how many commands may be queued behind the observed log, which may be negative. Each
// entry that the FSM applies afterwards makes room for one more. queued is how many are queued now.
func (l *Overload) Room(queued int) int {
	unapplied := above(l.log.Applied, l.log.Last)
	if above(l.log.Applied, l.log.Commit) < l.allowance() {
		l.ceiling, l.isRationing = 0, unapplied+queued >= l.allowance()
		return max(l.allowance()-unapplied, batchesToDisk*l.batch-above(l.log.Durable, l.log.Last))
	}
	if l.ceiling == 0 {
		l.ceiling, l.isRationing = unapplied+queued, false
	}
	return l.ceiling - unapplied
}

// Applied returns the applied index of the observed log.
func (l *Overload) Applied() uint64 { return l.log.Applied }

// IsRationing reports whether Room has found the allowance used up by commands that are not
// committed yet. Callers then wait for the leader's next write, which should not be delayed.
func (l *Overload) IsRationing() bool { return l.isRationing }
