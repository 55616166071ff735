package fuzzy

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file runs random scenarios in which a restore succeeds, fails, is refused by the FSM, or is
// interrupted by the loss of the leader.

// These constants name the violations that only the restore scenarios report.
const (
	notLinearizable = "writes, restores and reads are not linearizable"
	overtaken       = "an earlier command is applied to a restored state"
	disputed        = "a server disputes its leader's log"
	stoppedItself   = "a server has stopped by itself"
	lostIncrement   = "the result of an FSM.Snapshot has not reached the service's store"
	falseAlarm      = "a comparison finds that states differ"
)

const (
	// These events name the combinations of FSM and snapshot store. All servers of a history use
	// the same one.
	plainFiles   event = "service: plain FSM, FileSnapshotStore"
	plainShelf   event = "service: plain FSM, a third party's store"
	durableFiles event = "service: DurableFSM, FileSnapshotStore"
	durableShelf event = "service: DurableFSM, a third party's store"
	likeVault    event = "service: the state is the only snapshot"
	incremental  event = "service: incremental snapshots"

	// These events name the steps of a restore. After any of them, the test may crash or disconnect
	// the leader that runs the restore.
	lostReading   event = "leader lost: the snapshot is being read"
	lostRestoring event = "leader lost: an FSM begins to restore"
	lostRestored  event = "leader lost: an FSM has restored"
	lostSent      event = "leader lost: a follower has the snapshot"

	restoreDone          event = "restore: done"
	restoreWithoutEffect event = "restore: no effect"
	restoreRolledBack    event = "restore: refused by the FSM and rolled back"
	openRestoreSeen      event = "restore: open outcome, seen"
	openRestoreUnseen    event = "restore: open outcome, never seen"

	readAtIndex  event = "read after ReadIndex"
	readWhenSeen event = "read after WaitApplied"
	backedUp     event = "read from a backup"

	incrementStored  event = "incremental snapshot"
	commandAborted   event = "unawaited command aborted by a restore"
	diskFilled       event = "full disk"
	stoppedByRefusal event = "stop after the FSM has refused a snapshot"
	majorityServed   event = "write with a bare majority"
	statesAgreed     event = "verdict that states are equal"
)

var (
	services     = []event{plainFiles, plainShelf, durableFiles, durableShelf, likeVault, incremental}
	restoreSteps = []event{lostReading, lostRestoring, lostRestored, lostSent}
	observers    = []event{readAtIndex, readWhenSeen, backedUp}

	restoreEvents = slices.Concat(services, restoreSteps, observers, []event{
		restoreDone, restoreWithoutEffect, restoreRolledBack, openRestoreSeen, openRestoreUnseen, incrementStored, diskFilled,
		stoppedByRefusal, majorityServed, statesAgreed, crashed, restarted, isolated, healed, snapshotTaken, snapshotSent, withoutCommands,
		commandAborted,
	})
)

// restores is a test scenario that restores snapshots on one cluster, whose members never change.
type restores struct {
	*site
	lineage    *lineage
	service    event
	dir        string // the directory of the servers' FileSnapshotStores
	retained   int    // how many snapshots each FileSnapshotStore retains
	shelves    map[*server]*shelf
	operations *rafttest.History
	ambush     atomic.Pointer[ambush] // nil unless the history waits for a step of a restore

	// The history's mutex guards these fields.
	submitted  []string            // the words whose Apply has returned
	superseded map[string][]string // for each restore's state, the words submitted before the call
}

// ambush signals when a restore reaches a chosen step, so that the test can depose the leader at
// that step.
type ambush struct {
	step      event
	isReached chan struct{}
}

func playRestores(h *history) {
	dir, err := os.MkdirTemp("/dev/shm", "fuzzy") // on a disk, syncs would take most of the time
	if err != nil {
		dir, err = os.MkdirTemp("", "fuzzy")
	}
	if !h.succeeds(err, "MkdirTemp", "the history") {
		return
	}
	defer os.RemoveAll(dir)
	r := &restores{
		site: newSite(h), lineage: h.newLineage("a"), service: pick(h, services), dir: dir, retained: 1 + h.rng.IntN(2),
		shelves: map[*server]*shelf{}, operations: rafttest.NewHistory(),
		superseded: map[string][]string{},
	}
	r.judge, r.equip = r, r.openService
	r.bootstrap(pick(h, []int{3, 3, 5}))
	if r.awaitWrite() {
		h.takeSteps(20, r.between, r.restore, r.restore, r.restore, r.restore, r.crash, r.restart, r.restart, r.partition, r.heal,
			r.snapshot, r.fillDisk, r.spoilRestore, r.needMajority)
		r.mend(r.servers)
	}
	r.lineage.isIdle.Store(false)
	if r.awaitWrite() && h.await(func() error { r.supervise(); return h.disagreement(replicas(r.servers)) }) {
		for _, at := range replicas(r.servers) {
			h.await(func() error { return r.observe(at, at, readAtIndex) })
		}
	}
	if h.hasFailed() {
		for _, at := range replicas(r.servers) {
			h.tell("%s: %q %+v", at, ledgerOf(at).state(), at.Status())
		}
	}
	r.stopAll()
	h.calls.Wait()
	r.checkOperations()
}

// bootstrap founds the cluster. In half of the histories the log stores keep the commit index.
func (r *restores) bootstrap(size int) {
	tracksCommits := r.oneIn(2)
	r.note(r.service, size, tracksCommits, r.retained)
	var members raft.Configuration
	for i := range size {
		id := raft.ServerID(fmt.Sprint("n", i+1))
		srv := r.add(r.lineage, id, place{addr: raft.ServerAddress(id)})
		members.Servers = append(members.Servers, raft.Server{ID: id, Address: srv.addr})
		var logs raft.LogStore = srv.store
		if tracksCommits {
			logs = raft.NewInmemCommitTrackingStore()
		}
		r.shelves[srv] = new(shelf)
		srv.disk = rafttest.NewDisk(logs, srv.store, r.shelves[srv], r.rng.Uint64())
		srv.disk.SetLatency(0, pick(r.history, []time.Duration{0, 5 * time.Millisecond}))
	}
	for _, srv := range r.servers {
		if r.start(srv); srv.isUp {
			r.succeeds(srv.run.BootstrapCluster(members).Error(), "BootstrapCluster", srv)
		}
	}
}

// openService returns the FSM and the snapshot store for one start of a server, and a recorder that
// lists the FSM's commands.
func (r *restores) openService(srv *server, conf *raft.Config) (raft.FSM, recorder, raft.SnapshotStore) {
	check := func(state string) { r.checkOrder(srv, state) }
	l, err := openLedger(srv.disk.StableStore(), r.reached, check)
	r.succeeds(err, "openLedger", srv)
	_, conf.RestoreCommittedLogs = srv.disk.LogStore().(raft.CommitTrackingLogStore)
	conf.CompareInterval = electionTimeout / 2
	snaps := srv.disk.SnapshotStore()
	if r.service == plainFiles || r.service == durableFiles {
		// This store is not wrapped in the simulated disk, because the wrapper would hide the
		// store's ability to remove a snapshot that the FSM has refused.
		snaps, err = raft.NewFileSnapshotStoreWithLogger(filepath.Join(r.dir, string(srv.id)), r.retained, conf.Logger)
		r.succeeds(err, "NewFileSnapshotStore", srv)
	}
	switch r.service {
	case durableFiles, durableShelf:
		return durableLedger{l}, l, snaps
	case likeVault:
		v := &vault{ledger: l}
		conf.NoSnapshotRestoreOnStart = true
		return v, l, v
	case incremental:
		j := &journal{ledger: l, SnapshotStore: snaps, shelf: r.shelves[srv], history: r.history}
		return j, l, j
	default:
		return l, l, snaps
	}
}

// admits lets every request through. Some requests carry the result of comparing the servers' FSM
// states. For those, admits checks that the comparison found no difference.
func (r *restores) admits(c *call) bool {
	if req, ok := c.request.(*raft.ForwardRequest); ok && req.Kind == raft.ForwardVerdict {
		var verdict raft.Comparison
		r.succeeds(json.Unmarshal(req.Commands[0], &verdict), "Unmarshal", "a verdict")
		if len(verdict.Equal) > 1 {
			r.fail(falseAlarm, "%+v", verdict)
		} else if len(verdict.Equal) == 1 && len(verdict.Equal[0]) > 1 {
			r.count(statesAgreed)
		}
	}
	return true
}

func (r *restores) answered(c *call) {
	if _, isSnapshot := c.request.(*raft.InstallSnapshotRequest); isSnapshot && c.isAccepted() {
		r.reached(lostSent)
	}
	if receiver := c.to.owner.Load(); receiver != nil && !c.isAccepted() {
		if st := receiver.Status(); st.DisputedIndex != 0 {
			r.fail(disputed, "%s: %s", c.to, st.StoreError)
		}
	}
}

// reached signals that a restore has reached the given step. It may be called from any goroutine.
func (r *restores) reached(step event) {
	if a := r.ambush.Load(); a != nil && a.step == step && r.ambush.CompareAndSwap(a, nil) {
		close(a.isReached)
	}
}

// supervise restarts the servers that have stopped by themselves. Such a stop is a failure
// unless the server's FSM has refused a snapshot.
func (r *restores) supervise() {
	for _, srv := range r.servers {
		if !srv.isUp || srv.run.State() != raft.Shutdown {
			continue
		}
		if !ledgerOf(srv.run).hasRefused.Load() {
			r.fail(stoppedItself, "%s: %s", srv, srv.run.Status().StoreError)
		}
		r.note(stoppedByRefusal, srv)
		r.start(srv)
	}
}

// between is called after each step of the history. It starts a write and a read in the background.
func (r *restores) between() {
	r.supervise()
	if up := replicas(r.servers); len(up) > 0 {
		at := pick(r.history, up)
		r.calls.Go(func() { _ = r.append(at) })
		r.observeBeside(pick(r.history, up))
	}
}

func (r *restores) observeBeside(at *replica) {
	other, how := pick(r.history, replicas(r.servers)), pick(r.history, observers)
	r.calls.Go(func() { _ = r.observe(at, other, how) })
}

// awaitWrite reports whether the servers that are up acknowledge a write in time.
func (r *restores) awaitWrite() bool {
	return r.await(func() error {
		if r.supervise(); r.hasFailed() {
			return errors.New("a server does not run")
		}
		return r.append(pick(r.history, replicas(r.servers)))
	})
}

// mend ends the faults of the network and the disks, and leaves exactly the given servers up.
func (r *restores) mend(up []*server) {
	r.network.Heal()
	for _, srv := range r.servers {
		srv.disk.Fail(nil)
		if !slices.Contains(up, srv) {
			r.stop(srv)
		} else if !srv.isUp {
			r.start(srv)
		}
	}
}

// needMajority stops all servers except a random majority, and checks that this majority
// acknowledges a write. If the snapshot store imitates HashiCorp Vault's, no server is stopped. The
// reason is that a server with such a store cannot undo an uncommitted restore while the leader
// needs that server for a majority.
func (r *restores) needMajority() {
	up := slices.Clone(r.servers)
	r.rng.Shuffle(len(up), func(i, j int) { up[i], up[j] = up[j], up[i] })
	if r.service != likeVault {
		up = up[:len(up)/2+1]
	}
	r.tell("only these run: %v", up)
	if r.mend(up); r.awaitWrite() && len(up) < len(r.servers) {
		r.count(majorityServed)
	}
	if r.oneIn(2) {
		r.mend(r.servers)
	}
}

// fillDisk makes a server's log and snapshot writes fail for a while.
func (r *restores) fillDisk() {
	srv, span := r.victim(), pick(r.history, pauses[1:])
	r.note(diskFilled, srv, span)
	srv.disk.Fail(syscall.ENOSPC)
	time.AfterFunc(span, func() { srv.disk.Fail(nil) })
}

// spoilRestore makes a running FSM refuse the next snapshot that it is asked to restore,
// whatever the snapshot's source.
func (r *restores) spoilRestore() {
	if srv := r.victim(); srv.isUp {
		r.tell("%s will refuse a snapshot", srv)
		ledgerOf(srv.run).refusesNext.Store(true)
	}
}

// burst submits up to 20 commands in quick succession, and awaits none of them.
func (r *restores) burst(at *replica) {
	gap := pick(r.history, []time.Duration{0, 5 * time.Microsecond, 100 * time.Microsecond})
	for range 1 + r.rng.IntN(20) {
		time.Sleep(gap)
		r.submit(at)
	}
}

// restore starts a restore on the leader, in half of the cases right after a burst of commands.
// Usually it then waits for a random step of the restore, and deposes the leader there.
func (r *restores) restore() {
	leader := leaderAmong(replicas(r.servers))
	if leader == nil {
		r.needMajority()
		return
	}
	if r.oneIn(2) {
		r.burst(leader)
	}
	state, isArchive, isTruncated := r.newWord(), r.oneIn(3), r.oneIn(10)
	if r.oneIn(6) {
		state = foreignState + state
	}
	a, returned := &ambush{pick(r.history, restoreSteps), make(chan struct{})}, make(chan struct{})
	r.ambush.Store(a)
	r.observeBeside(pick(r.history, replicas(r.servers)))
	r.calls.Go(func() {
		defer close(returned)
		r.restoreAt(leader, state, isArchive, isTruncated)
	})
	if r.oneIn(4) {
		return
	}
	select {
	case <-a.isReached:
		time.Sleep(pick(r.history, []time.Duration{0, time.Duration(r.rng.Int64N(int64(10 * restoreTime)))}))
		r.note(a.step, leader)
		r.observeBeside(leader)
		r.depose(r.servers[slices.IndexFunc(r.servers, func(srv *server) bool { return srv.run == leader })])
	case <-returned:
	case <-time.After(electionTimeout):
	}
}

// depose either crashes the leader or partitions the network. A partition leaves the leader with at
// most one follower.
func (r *restores) depose(leader *server) {
	if r.oneIn(3) {
		r.note(crashed, leader)
		r.stop(leader)
		return
	}
	friend := pick(r.history, r.servers)
	sides := map[bool][]raft.ServerAddress{}
	for _, srv := range r.servers {
		isInside := srv == leader || srv == friend
		sides[isInside] = append(sides[isInside], raft.ServerAddress(srv.name))
	}
	r.note(isolated, sides[true])
	r.network.Heal()
	r.network.Partition(sides[true], sides[false])
}
