package raftnode

import (
	"cmp"
	"errors"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftwal"
)

// This file verifies the files that a server's next start needs, and has the node replace a lost
// snapshot. It does not repair the log, whose files may be the last copy of some writes.

const (
	defaultScrubInterval = 24 * time.Hour

	// minPausePerPiece is the least pause after reading vfs.UncachedPiece bytes, which makes 4
	// MiB/s. Each read may delay a write, so more frequent ones show in the 99th percentile of
	// writes.
	minPausePerPiece = 64 * time.Millisecond

	// pauseToWorkRatio is how many times longer than a read, or a failed scrub, the pause after it
	// is. A slow or busy disk thus gets fewer reads.
	pauseToWorkRatio = 10

	// maxPauseHalvings is how many times a verification may halve its pauses to keep up with new
	// snapshots. The pauses then allow 1 GiB/s.
	maxPauseHalvings = 8

	// minRetryPause is the least pause before a scrub is repeated because it has failed.
	minRetryPause = time.Minute

	// snapshotSwitchPause is the time that the node gets to begin using a new snapshot.
	snapshotSwitchPause = 100 * time.Millisecond
)

var errSnapshotReplaced = errors.New("the snapshot was replaced while it was read")

// scrubber reads a node's log and snapshot from the disk in the background, to find damage before a
// restart needs those files. One verification of all files is a scrub.
type scrubber struct {
	node      *raft.Raft
	log       private.LogFiles
	snapshots *snapdir.Store
	logger    hclog.Logger

	lastDamage     atomic.Pointer[error] // nil unless damage is known
	scrubRequested chan struct{}         // has a value if a scrub is due before its regular time

	closeCalled chan struct{} // closed by Close
	runReturned chan struct{} // closed when the method run returns
}

// newScrubber returns a background verifier of the log and snapshot files, which does not run yet.
// It returns nil unless the stores are of the default kinds, whose files it can verify.
func newScrubber(node *raft.Raft, stores Store, logger hclog.Logger) *scrubber {
	log := private.LogFilesOf(stores.Log)
	snapshots, ok := stores.Snapshots.(*raft.FileSnapshotStore)
	if log == nil || !ok || !private.SnapshotFilesOf(snapshots).IsOnDisk() {
		return nil
	}
	return &scrubber{
		node: node, log: log, snapshots: private.SnapshotFilesOf(snapshots), logger: logger,
		scrubRequested: make(chan struct{}, 1), closeCalled: make(chan struct{}), runReturned: make(chan struct{}),
	}
}

// watchFiles makes the node report the health condition file_damaged if a file of its log is
// deleted, moved or replaced. Unless ScrubInterval is negative, the node also reports a lost
// snapshot, and the damage that the scrubber finds. It replaces a lost snapshot in any case, but a
// host does that for its groups.
func (n *Node) watchFiles(config *Config, logger hclog.Logger) {
	var causes []func() error // the first one that has an error is reported
	if log := private.LogFilesOf(config.Store.Log); log != nil {
		names := layout.WatchLosses(log.CheckNames, n.Done(), logger)
		n.closeWithNode(names)
		causes = append(causes, names.Err)
	}
	if snapshots, ok := config.Store.Snapshots.(*raft.FileSnapshotStore); ok && private.SnapshotFilesOf(snapshots).Watch.Shared == nil {
		newest := &layout.Snapshot{Store: private.SnapshotFilesOf(snapshots), Logger: logger}
		n.closeWithNode(layout.Every(layout.WatchInterval, n.Done(), func(stopping <-chan struct{}) {
			if config.ScrubInterval >= 0 {
				newest.Check(n.Status().SnapshotIndex, stopping)
			}
			private.NodeOf(n.Raft).ReplaceLostSnapshot()
		}))
		causes = append(causes, newest.Err)
	}
	if s := newScrubber(n.Raft, config.Store, logger); s != nil && config.ScrubInterval >= 0 {
		n.closeWithNode(s)
		s.start(pacing.OrUsual(logger, "ScrubInterval", cmp.Or(config.ScrubInterval, defaultScrubInterval), defaultScrubInterval))
		causes = append(causes, s.knownDamage)
	}
	if len(causes) == 0 {
		return
	}
	private.NodeOf(n.Raft).WatchCondition(health.FileDamaged, func() (first error) {
		for _, cause := range causes {
			first = cmp.Or(first, cause())
		}
		return first
	})
}

// start makes the scrubber verify the log and the snapshot now, in each interval, and after a failed
// read.
func (s *scrubber) start(interval time.Duration) {
	s.snapshots.WatchReads(s.requestScrub)
	s.log.WatchReads(func(err error) {
		// A wrong checksum counts at once, because a restart must not be allowed during the scrub.
		if errors.Is(err, raftwal.ErrCorrupt) {
			s.lastDamage.Store(&err)
		}
		s.requestScrub()
	})
	// The start may have read good bytes from the page cache, while the disk has damage that the
	// previous process knew.
	s.requestScrub()
	go s.run(interval)
}

// Close interrupts the verification of the files, and waits until no file is read any more.
func (s *scrubber) Close() error {
	close(s.closeCalled)
	<-s.runReturned
	return nil
}

// knownDamage returns the damage that was last found in the files, or nil if they count as intact.
func (s *scrubber) knownDamage() error {
	if err := s.lastDamage.Load(); err != nil {
		return *err
	}
	return nil
}

// requestScrub makes the scrubber verify the files before their regular time. It never blocks.
func (s *scrubber) requestScrub() {
	select {
	case s.scrubRequested <- struct{}{}:
	default:
	}
}

// run verifies the files at the same random offset in each interval, and after each call of
// requestScrub, until the scrubber or the node stops. A failed scrub is repeated.
func (s *scrubber) run(interval time.Duration) {
	defer close(s.runReturned)
	nextScheduled := time.Now().Add(rand.N(interval))
	for s.sleepUnlessStopping(time.Until(nextScheduled), s.scrubRequested) {
		began := time.Now()
		err := s.scrubOnce(s.throttledSource)
		// Advance the regular time past any intervals that were missed.
		if late := time.Since(nextScheduled); late >= 0 {
			nextScheduled = nextScheduled.Add(late.Truncate(interval)).Add(interval)
		}
		// Pause for as long as the scrub took, and longer after a failure, so that requests cannot
		// keep the disk busy.
		pause := max(time.Second, time.Since(began))
		if err != nil {
			pause = max(minRetryPause, pauseToWorkRatio*pause)
			s.requestScrub()
		}
		s.sleepUnlessStopping(min(pause, time.Until(nextScheduled)), nil)
	}
}

// sleepUnlessStopping waits for the time d or a value from wake, and returns true. It returns false
// as soon as Close is called or the node has stopped.
func (s *scrubber) sleepUnlessStopping(d time.Duration, wake <-chan struct{}) bool {
	select {
	case <-time.After(d):
	case <-wake:
	case <-s.closeCalled:
	case <-s.node.Done():
	}
	return !s.isStopping()
}

// isStopping reports whether Close was called or the node has stopped.
func (s *scrubber) isStopping() bool {
	select {
	case <-s.closeCalled:
		return true
	case <-s.node.Done():
		return true
	default:
		return false
	}
}

// scrubOnce verifies the snapshot and the log, logs the result, and returns nil if both are intact.
// It sets or clears s.lastDamage, unless a file can't be read or new snapshots come too fast to
// verify.
//
// newSource returns a reader of files that pauses between reads, to leave the disk to the node. Its
// argument says how many times to halve those pauses. The log is always read with the full pauses.
// Only a snapshot is read faster, if a newer one has replaced it during the previous attempt.
func (s *scrubber) scrubOnce(newSource func(pauseHalvings int) vfs.Source) error {
	damageBefore := s.lastDamage.Load()
	isDamage := func(err error) bool { return err != errSnapshotReplaced && vfs.ShowsDamage(err) }
	err := s.verifySnapshot(newSource)
	if isDamage(err) {
		err = layout.SnapshotError(err)
	} else {
		err = cmp.Or(s.log.Verify(newSource(0)), err)
	}
	// The known damage may be gone because its file was removed. A power cut must not bring that
	// file back.
	if err == nil && damageBefore != nil {
		err = s.log.SyncRemovals()
	}
	switch {
	case s.isStopping(): // The verification may have been cut short, and proves nothing.
	case err == errSnapshotReplaced:
		s.logger.Warn("failed to verify the files that the next start needs", "error", err,
			"hint", "the log is intact, but snapshots follow each other faster than the disk reads them: raise SnapshotInterval")
	case isDamage(err):
		s.lastDamage.Store(&err)
		layout.LogDamage(s.logger, err)
	case err != nil:
		s.logger.Warn("failed to verify the files that the next start needs", "error", err, "hint", vfs.UnreadableAdvice(err))
	// The node's own reads of the log also store damage in lastDamage, from other goroutines.
	// Damage that they have found during this verification must stay.
	case damageBefore != nil && s.lastDamage.CompareAndSwap(damageBefore, nil):
		s.logger.Info("the files that the next start needs are intact again")
	}
	return err
}

// verifySnapshot verifies the snapshot that the log follows, with a reader from newSource that
// pauses between reads. If a newer snapshot replaces the one being read, verifySnapshot starts over
// on that one with pauses half as long. It returns errSnapshotReplaced if even the shortest pauses
// cannot keep up.
func (s *scrubber) verifySnapshot(newSource func(pauseHalvings int) vfs.Source) error {
	// With halving, reads get only about as fast as snapshots are written, and all pauses together
	// take less than twice as long as without a replacement.
	for pauseHalvings := 0; ; pauseHalvings++ {
		source := newSource(pauseHalvings)
		id, err := s.verifySnapshotOnce(source)
		// The node may be switching to a new snapshot, so a failure counts only if it recurs.
		if err != nil && err != errSnapshotReplaced && s.sleepUnlessStopping(snapshotSwitchPause, nil) {
			id, err = s.verifySnapshotOnce(source)
		}
		if id != "" && !s.isStopping() {
			s.snapshots.NoteVerified(id, err)
		}
		if err != errSnapshotReplaced || pauseHalvings == maxPauseHalvings || s.isStopping() {
			return err
		}
	}
}

// verifySnapshotOnce reads the snapshot that the log follows, and verifies its checksum. It returns
// that snapshot's ID, if there is one. It returns errSnapshotReplaced as soon as the log follows
// another snapshot, whether the files were intact or not.
func (s *scrubber) verifySnapshotOnce(source vfs.Source) (string, error) {
	index := s.node.Status().SnapshotIndex
	if index == 0 {
		return "", nil
	}
	isReplaced := func() bool { return s.node.Status().SnapshotIndex != index }
	// Covering finds the snapshot that ends at index, or else the next later one.
	id, err := s.snapshots.Covering(index)
	if err == nil {
		err = s.snapshots.VerifyFrom(failOnceReplaced(source, isReplaced), id)
	}
	if currentID, _ := s.snapshots.Covering(index); currentID != id || isReplaced() {
		return "", errSnapshotReplaced
	}
	return id, err
}

// failOnceReplaced wraps source, which opens files by name, so that reads fail with
// errSnapshotReplaced once isReplaced reports that a newer snapshot has replaced the one being
// read.
func failOnceReplaced(source vfs.Source, isReplaced func() bool) vfs.Source {
	return func(name string) io.ReaderAt {
		file := source(name)
		return readerAtFunc(func(b []byte, offset int64) (int, error) {
			if isReplaced() {
				return 0, errSnapshotReplaced
			}
			return file.ReadAt(b, offset)
		})
	}
}

// throttledSource returns a reader of files that bypasses the page cache, and pauses after each
// read of at most vfs.UncachedPiece bytes, to leave the disk to the node's writes. Each pause is
// halved pauseHalvings times.
func (s *scrubber) throttledSource(pauseHalvings int) vfs.Source {
	var disk vfs.Uncached
	return func(name string) io.ReaderAt {
		return readerAtFunc(func(b []byte, offset int64) (total int, _ error) {
			for total < len(b) {
				began := time.Now()
				n, err := disk.ReadPiece(name, b[total:], offset+int64(total))
				total += n
				if err != nil {
					return total, err
				}
				// The pause grows with the bytes read, and with the time that a busy disk takes.
				pause := max(minPausePerPiece*time.Duration(n)/vfs.UncachedPiece, pauseToWorkRatio*time.Since(began))
				if !s.sleepUnlessStopping(pause>>pauseHalvings, nil) {
					return 0, raft.ErrRaftShutdown
				}
			}
			return total, nil
		})
	}
}

// readerAtFunc makes an io.ReaderAt of a function.
type readerAtFunc func(b []byte, at int64) (int, error)

// ReadAt implements io.ReaderAt by calling r.
func (r readerAtFunc) ReadAt(b []byte, at int64) (int, error) { return r(b, at) }
