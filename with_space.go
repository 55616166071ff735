package raft

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file keeps a server working while its disk fills up. Package raftnode enables this feature.
// Nodes with a Coordinator share one disk and must do no work while idle, so their host measures
// the disk for them (see the last section).
//
// R35: a server frees disk space early, while a snapshot still fits. A command that does not fit is
// refused before it gets an index. Waiting for the write to fail (R16) would be too late, because
// followers may have the entry by then. A disk goes through three stages:
//
//   - Tight: the log has taken a third of the space that the next snapshot does not need. The
//     server deletes the snapshots older than the log's base. If the disk is still tight, it takes
//     a snapshot and compacts the log regardless of TrailingLogs, keeping the entries that live
//     followers lack.
//   - Low: the next snapshot may not fit. The server warns, and no longer keeps entries for
//     followers or for a DurableFSM. Under R25 this makes the server a worse leader, so it hands
//     over to a voter that reports more space.
//   - Full: only a small reserve, the margin, is left. The leader refuses commands with ErrDiskFull
//     if its own disk is full, or if a majority would need a follower with a full disk. Such a
//     follower refuses to forward commands. Other entries may use the margin, so elections, reads
//     and membership changes keep working.
//
// A snapshot and the log never compete for the last bytes. Space is reserved for a snapshot that is
// expected to fit, because only a snapshot lets the log shrink. A snapshot that proves too large
// fails before it uses up the margin, unless the disk was already full. If the free space cannot be
// measured, it is assumed to be sufficient.

// spaceWatch tracks the disk space of one server. It has no timer and no permanent goroutine.
// Instead, it starts a measuring worker during ordinary steps of the main loop. Between
// measurements it subtracts the bytes appended to the log.
type spaceWatch struct {
	env *environment

	// store is the snapshot store whose disk is measured; nil if the space is not watched.
	store *snapdir.Store

	// appended counts the bytes of all entries appended so far, including the entries that followed
	// the snapshot at startup.
	appended int64

	lastMeasurement spaceMeasuredEvent
	measuring       bool
	measureAt       time.Time // when the free space must be measured again

	isUnmeasurable   bool // the file system does not report its free space
	hasGained        bool // see spaceReport
	isTakingSnapshot bool // this server is taking a snapshot

	// appendLimit is the value of appended at which the log would use the space reserved for the
	// snapshot; 0: no limit.
	appendLimit int64

	// hostStage is the stage of a shared disk, cached so that heartbeats of idle groups read it
	// cheaply.
	hostStage *atomic.Pointer[vfs.DiskStage]

	isTight, isLow, isFull bool

	oversized oversizedSnapshot

	// The values that were last reported to the host of a shared disk.
	spent      int64 // the value of appended
	toldReplay time.Duration

	refused bool   // a write to a shared disk has failed for lack of space
	report  *Space // the disk space that Status reports; immutable, nil if unknown
}

// storageView is the state of the node's log and snapshots from which its need for disk space is
// estimated.
type storageView struct {
	log                 *raftLog
	writer              *writer
	outage              *storeOutage
	base                string // the ID of the snapshot that the log is based on
	isTakingSnapshot    bool   // a snapshot of the local FSM is being written
	isReceivingSnapshot bool   // a leader's snapshot is being written
	compacted           uint64 // the index up to which the LogStore has finished deleting entries
	schedule            *snapshotSchedule
}

func (n *node) storage() storageView {
	return storageView{&n.log, &n.writer, n.storeOutage, n.base.id(), n.snapshotSchedule.isTaking, n.incomingSnapshot != nil, n.compaction.compacted,
		&n.snapshotSchedule}
}

// spaceMeasuredEvent reports a measurement of the free disk space, with the state of the stores
// when it began.
type spaceMeasuredEvent struct {
	vfs.Space
	base     string
	baseSize int64
	written  int64 // how many bytes of the appended entries were on disk when the measurement began
	settled  bool  // no unfinished snapshot occupied space

	isLogApart bool // see vfs.SpaceWatch

	// exceedsEntryLimits is true if the log took space that it gives up first (R47).
	exceedsEntryLimits bool

	// olderSize is the bytes of the snapshots before the base, which the store deletes for a new
	// one. It is measured only while exceedsEntryLimits is true.
	olderSize int64
}

// spaceReport is what a measurement shows about the need for a snapshot.
type spaceReport struct {
	isTight      bool  // false also if the measurement includes files that are about to be deleted
	hasGained    bool  // a snapshot has more room than at the last report
	worthFreeing int64 // the fewest bytes of log that are worth a snapshot
}

const (
	// spaceInterval is the time between measurements of free space, unless the log grows fast.
	spaceInterval = time.Second

	minMargin = 1 << 20
	maxMargin = 64 << 20
)

// reservedBytes returns the free space below which the disk counts as full. This reserve is for the
// log store's preallocation, and for entries that reach a follower before the leader learns that
// the follower's disk is full.
func (m *spaceMeasuredEvent) reservedBytes() int64 { return min(max(m.Total/32, minMargin), maxMargin) }

// headroom returns the free space that a snapshot must leave to the log.
func (m *spaceMeasuredEvent) headroom() int64 { return 2 * m.reservedBytes() }

// needed returns the free space required for a snapshot somewhat larger than the last.
func (m *spaceMeasuredEvent) needed() int64 { return m.baseSize + m.baseSize/8 + m.headroom() }

// isTight reports whether free disk space is so scarce that old snapshots and log entries should be
// deleted. logBytes, the size of the log after the snapshot, counts twice. The next snapshot may be
// larger by that much, and the log may grow by that much again while the snapshot is written.
func (m *spaceMeasuredEvent) isTight(logBytes int64) bool {
	return m.Total > 0 && m.Free < m.needed()+2*vfs.ChargedLog(logBytes, m.needed(), m.isLogApart)
}

// crowdsLog reports whether the disk has no space for a longer log. That log must leave room for the
// next snapshot, and for a temporary copy as large, which some Persist make. An unfinished snapshot
// takes space that was expected to be used, so the log then gives way only shortly before the
// snapshot would fail.
func (m *spaceMeasuredEvent) crowdsLog(logBytes int64) bool {
	withCopy := *m
	withCopy.Free -= max(0, m.baseSize-m.olderSize)
	return m.exceedsEntryLimits && withCopy.isTight(logBytes) && (m.settled || m.Free < 2*m.headroom())
}

// newSpaceWatch also returns the store's rule for snapshots by size, which needs a watched disk.
func newSpaceWatch(e *environment, log *raftLog) (w spaceWatch, rule pacing.SnapshotRule) {
	w = spaceWatch{env: e, appended: log.bytesAfterSnapshot()}
	if s, ok := e.snaps.(*FileSnapshotStore); ok && s.files.Watch.Measure != nil && (e.conf().Coordinator == nil || s.files.Watch.Shared != nil) {
		w.store, w.spent, rule = &s.files, w.appended, s.rule
	}
	return w, rule
}

// hasRoomForLog reports whether the disk is not tight, and a shortage could be seen coming.
func (w *spaceWatch) hasRoomForLog() bool { return !w.isUnmeasurable && !w.isTight }

// free estimates the free space once all appended entries are written.
func (w *spaceWatch) free() int64 {
	return w.lastMeasurement.Free - (w.appended - w.lastMeasurement.written)
}

// limitsLog reports whether the free space is known, and the log's growth is limited by that same
// space.
func (w *spaceWatch) limitsLog() bool { return w.lastMeasurement.Total > 0 && w.store.Watch.LimitsLog }

// fits reports whether the local log has space for the given number of additional command bytes.
// Commands may use up to half of the reserved margin. If they could use none of it, the free space
// would never fall below the margin, and the server would refuse commands without ever reporting a
// full disk.
func (w *spaceWatch) fits(bytes int64) bool {
	if disk := w.hostDisk(); disk != nil {
		return disk.Fits(bytes)
	}
	return !w.isFull && (!w.limitsLog() || w.free()-bytes >= w.lastMeasurement.reservedBytes()/2)
}

// flush updates the disk space estimate at the end of a main loop step, and starts a measurement if
// one is due.
func (w *spaceWatch) flush(v storageView) {
	if w.store == nil {
		return
	}
	if disk := w.hostDisk(); disk != nil {
		w.flushShared(disk, v)
		return
	}
	w.trackTaking(v)
	w.setFull(v.outage.isFull() || w.isExhausted())
	if w.isFull {
		// If the commands were forwarded, their callers would wait for entries that this server
		// cannot store.
		w.env.toForward.refuse(ErrDiskFull)
	}
	w.setHeadroom(v)
	hasGrown := w.appended-w.lastMeasurement.written >= w.lastMeasurement.reservedBytes()/2
	if w.measuring {
		return
	}
	if isOutgrown := hasGrown && w.written(v) > w.lastMeasurement.written; isOutgrown || !w.env.now.Before(w.measureAt) {
		w.measure(v)
	}
}

// trackTaking sets disk space aside when this server begins taking a snapshot, and releases it when
// the snapshot is done.
func (w *spaceWatch) trackTaking(v storageView) {
	if v.isTakingSnapshot == w.isTakingSnapshot {
		return
	}
	w.isTakingSnapshot, w.appendLimit = v.isTakingSnapshot, 0
	if !v.isTakingSnapshot {
		w.expire()
	} else if w.free() >= w.lastMeasurement.needed() {
		w.setSnapshotAside()
	}
}

// setSnapshotAside reserves disk space for the snapshot being taken, by limiting how many more
// bytes the log may grow.
func (w *spaceWatch) setSnapshotAside() {
	w.appendLimit = max(w.appendLimit, w.appended+w.free()-w.lastMeasurement.baseSize-w.lastMeasurement.headroom())
}

// setHeadroom tells the store how much free space snapshots must leave.
func (w *spaceWatch) setHeadroom(v storageView) {
	var headroom int64
	switch {
	case !w.limitsLog():
	case !w.isFull && v.isReceivingSnapshot:
		// A smaller reserve suffices, because the log cannot grow until this snapshot is installed.
		headroom = w.lastMeasurement.reservedBytes() / 2
	case !w.isFull:
		headroom = w.lastMeasurement.headroom()
	case v.isTakingSnapshot || v.isReceivingSnapshot:
		// Leave room for the entries that were accepted before the disk filled up.
		headroom = min(w.store.Headroom.Load(), w.lastMeasurement.reservedBytes()/2)
	default:
		// The disk is full and accepts no commands, so a snapshot may use all the space; nothing
		// else can free any.
	}
	if w.store.Headroom.Load() != headroom {
		w.store.Headroom.Store(headroom)
	}
}

// isExhausted reports whether the log has used up the disk space available to commands.
func (w *spaceWatch) isExhausted() bool {
	least := w.lastMeasurement.reservedBytes()
	if w.isFull {
		// A full disk needs extra space to count as usable again, so that the state does not flap.
		least += least / 2
	}
	return w.limitsLog() && (w.free() < least || (w.appendLimit > 0 && w.appended >= w.appendLimit))
}

// expire makes a new measurement of free disk space due, because space has been freed.
func (w *spaceWatch) expire() { w.measureAt = time.Time{} }

// written returns how many bytes of the appended entries no longer wait to be written to disk.
func (w *spaceWatch) written(v storageView) int64 {
	written := w.appended
	for _, b := range []*batch{v.writer.inFlightBatch, v.writer.pending} {
		for i := 0; b != nil && i < len(b.entries); i++ {
			written -= int64(logSize(b.entries[i]))
		}
	}
	return written
}

// measure starts a worker that measures the free disk space, and deletes old snapshots if it is
// scarce.
func (w *spaceWatch) measure(v storageView) {
	w.measuring, w.measureAt = true, w.env.now.Add(spaceInterval)
	store, logBytes := w.store, v.log.bytesAfterSnapshot()
	e := spaceMeasuredEvent{base: v.base, baseSize: w.lastMeasurement.baseSize, written: w.written(v), settled: !v.isTakingSnapshot && !v.isReceivingSnapshot}
	e.exceedsEntryLimits = v.schedule.exceedsEntryLimits() || (v.schedule.enforcesEntryLimits && v.compacted < v.writer.compact.Load())
	e.isLogApart = store.Watch.IsLogApart
	isNewBase := v.base != w.lastMeasurement.base
	w.env.spawn(func() {
		if isNewBase {
			e.baseSize = store.SizeOf(e.base)
		}
		if e.exceedsEntryLimits {
			e.olderSize = store.SizeOfOlder(e.base)
		}
		e.Space = store.Watch.Measure()
		if (e.isTight(logBytes) || e.crowdsLog(logBytes)) && store.FreeRemoved() {
			e.Space = store.Watch.Measure()
		}
		if e.isTight(logBytes) && (!e.exceedsEntryLimits || !e.settled) && store.RemoveOlderThan(e.base, w.env.stopping) {
			e.Space = store.Watch.Measure()
		}
		w.env.deliver(e)
	})
}

// handleSpaceMeasured frees disk space if a measurement shows that it is scarce.
func (n *node) handleSpaceMeasured(e spaceMeasuredEvent) {
	n.snapshotSchedule.requestIfTight(n.diskSpace.handleMeasured(e, n.storage()), n.appliedIndex(), n.commit)
	if e.crowdsLog(n.log.bytesAfterSnapshot()) {
		n.enforceEntryLimits()
	}
	if n.diskSpace.isTight {
		n.compactLog()
	}
}

// enforceEntryLimits gives up the longer log, once the caller has found that space is short (R47).
func (n *node) enforceEntryLimits() {
	if n.snapshotSchedule.enforceEntryLimits(n.incomingSnapshot != nil) {
		n.compactLog()
	}
}

// handleMeasured updates the disk's state from a new measurement of its free space.
func (w *spaceWatch) handleMeasured(e spaceMeasuredEvent, v storageView) (r spaceReport) {
	r.hasGained = w.hasGained || (e.settled && w.lastMeasurement.settled && e.Free > w.lastMeasurement.Free+e.reservedBytes())
	w.lastMeasurement, w.measuring, w.isUnmeasurable, w.hasGained = e, false, e.Total == 0, false
	defer w.updateReport()
	if w.appendLimit > 0 {
		w.setSnapshotAside() // recompute the limit, because the free space may have grown
	}
	if !e.settled || v.isTakingSnapshot || v.isReceivingSnapshot || e.base != v.base {
		return r // the measurement includes files that are about to be deleted
	}
	logBytes := v.log.bytesAfterSnapshot()
	if e.crowdsLog(logBytes) {
		return r // the measurement includes entries that are about to be deleted
	}
	w.isTight = e.isTight(logBytes)
	isShort := e.OutOfInodes || e.Free < e.needed()
	staysLow := w.isLow && e.Free < e.needed()+e.reservedBytes() // the margin keeps the report from flapping
	w.setLow(e.Total > 0 && (isShort || staysLow))
	r.isTight = w.isTight
	if !w.isFull {
		r.worthFreeing = max(e.reservedBytes()/2, e.baseSize/16)
	}
	return r
}

func (w *spaceWatch) setLow(low bool) {
	switch {
	case low && !w.isLow:
		w.env.logger.Warn("disk space is low: the next snapshot may not fit",
			"path", w.store.Dir, "free", w.lastMeasurement.Free, "needed", w.lastMeasurement.needed(),
			"out-of-inodes", w.lastMeasurement.OutOfInodes)
	case !low && w.isLow:
		w.env.logger.Info("there is enough disk space again", "path", w.store.Dir, "free", w.lastMeasurement.Free)
	}
	w.isLow = low
}

func (w *spaceWatch) setFull(full bool) {
	if full == w.isFull {
		return
	}
	w.isFull = full
	w.updateReport()
	if !full {
		w.env.logger.Info("the disk has space for the log again", "path", w.store.Dir, "free", w.lastMeasurement.Free)
		return
	}
	w.env.logger.Error("the disk has no space left for the log", "path", w.store.Dir, "free", w.lastMeasurement.Free, "needed", w.lastMeasurement.needed())
	if w.limitsLog() && w.lastMeasurement.settled && !w.isTakingSnapshot {
		w.hasGained = true // on a full disk a snapshot need not leave space for the log
	}
}

func (w *spaceWatch) updateReport() {
	w.report = nil
	if m := &w.lastMeasurement; m.Total > 0 {
		w.report = &Space{Total: m.Total, Free: m.Free, Needed: max(m.needed(), w.oversized.needed),
			Low: w.isLow || w.isFull || m.OutOfInodes, Full: w.isFull, OutOfInodes: m.OutOfInodes}
	}
}

// spaceFlags returns the flags for heartbeat responses that say whether this server's disk space is
// measured, low or full.
func (w *spaceWatch) spaceFlags() Capabilities {
	w.followHost()
	switch {
	case w.isFull:
		return WatchesDisk | DiskLow | DiskFull
	case w.isLow || w.oversized.needed > 0:
		return WatchesDisk | DiskLow
	case w.lastMeasurement.Total > 0:
		return WatchesDisk
	default:
		return 0
	}
}

// lacksSpace reports whether the leader must refuse all commands: its own disk is full, or a commit
// would need a follower whose disk is full.
func (l *leadership) lacksSpace() bool {
	l.node.diskSpace.followHost()
	return l.isKnownToLackSpace()
}

// isKnownToLackSpace is like lacksSpace, but does not ask the host about its disk.
func (l *leadership) isKnownToLackSpace() bool {
	isFull := func(p *peer) bool { return p.health.reportedFlags&DiskFull != 0 }
	if l.node.diskSpace.isFull || len(l.members.votersWhere(isFull)) == 0 {
		return l.node.diskSpace.isFull
	}
	return !l.members.isMajority(l.members.voters, func(p *peer) bool { return !isFull(p) && l.members.isPeerAbleTo(p, health.Acknowledge) })
}

// --- A shared disk
//
// This section handles a filling disk (R35) for a node that shares the disk with many others. The
// host of these nodes measures the disk, decides on the disk's stage (tight, low or full), and asks
// for snapshots. A node reads the stage on demand, so a change of stage never wakes an idle node.

func init() {
	private.SnapshotFilesOf = func(snapshots any) *snapdir.Store { return &snapshots.(*FileSnapshotStore).files }
}

// shortenLogEvent is a host's request to give up the log that the node may no longer keep.
type shortenLogEvent struct{}

func (n *node) handleShortenLog() {
	n.diskSpace.followHost()
	n.compactLog()
}

// hostDisk returns the host's monitor of the shared disk, or nil if the node measures its own disk
// or none is measured.
func (w *spaceWatch) hostDisk() vfs.SharedDisk {
	if w.store == nil {
		return nil
	}
	return w.store.Watch.Shared
}

// followHost copies a shared disk's stage (tight, low or full) from the host.
func (w *spaceWatch) followHost() {
	if w.hostStage == nil && w.hostDisk() != nil {
		w.hostStage = w.hostDisk().Stage()
	}
	if w.hostStage != nil {
		s := w.hostStage.Load()
		w.lastMeasurement.Space, w.isTight, w.isLow, w.isFull = s.Space, s.Tight, s.Low, s.Full || w.refused
	}
}

// flushShared tells the host how many bytes the node has appended, which snapshot is the base of
// the node's log, and how long a replay would take.
func (w *spaceWatch) flushShared(disk vfs.SharedDisk, v storageView) {
	if (v.schedule.replay - w.toldReplay).Abs() >= time.Millisecond {
		disk.SetReplay(v.schedule.replay)
		w.toldReplay = v.schedule.replay
	}
	if w.appended > w.spent {
		disk.Spend(w.appended - w.spent)
		w.spent = w.appended
	}
	if v.base != w.lastMeasurement.base {
		disk.SetBase(v.base)
		w.lastMeasurement.base = v.base
	}
	w.refused = v.outage.isFull()
	w.followHost()
	if w.isFull {
		w.env.toForward.refuse(ErrDiskFull)
	}
	w.setHeadroom(v)
}
