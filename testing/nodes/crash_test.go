package nodes

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests machine crashes of a node that keeps its log in a Bolt file and its snapshots in
// files. A crash may happen at any moment. NewRaft must accept whatever log and snapshots survive,
// and no acknowledged write may be missing.

// watched is a node that records the disk states that a crash could leave behind. It records them
// at each write to the log, and before each file operation of the snapshot store.
type watched struct {
	*raft.Raft
	t    *testing.T
	net  *rafttest.Network
	conf *raft.Config
	path string
	bolt *raftboltdb.BoltStore
	fs   *crashtest.Disk
	fsm  *journal
	disk *diskJournal // the durable FSM; nil if the FSM is in memory

	// left injects a fault: if it returns true, the snapshot store's file operation is skipped.
	left func(op, path string) bool

	mu      sync.Mutex
	rng     *rand.Rand
	image   crashtest.Image // the log file after the last write
	tally   crashtest.Tally
	crashes []nodeCrash
	owed
}

// owed is the state that must survive a crash.
type owed struct {
	doing      string
	configured bool       // the node was bootstrapped
	term       uint64     // the lowest acceptable term
	acked      [][]string // the FSM's commands must begin with one of these lists
}

// nodeCrash is the state that a crash leaves on a node's disks.
type nodeCrash struct {
	owed
	kind  string
	log   crashtest.Image
	snaps *crashtest.Disk
	fsm   storedJournal
}

func newWatched(t *testing.T, net *rafttest.Network, id raft.ServerID, left func(op, path string) bool) *watched {
	w := &watched{t: t, net: net, conf: crashConfig(id), path: filepath.Join(t.TempDir(), "raft.db"), left: left,
		rng: rand.New(rand.NewPCG(1, 1)), tally: crashtest.Tally{}}
	w.acked = [][]string{nil}
	var err error
	if w.bolt, err = raftboltdb.New(raftboltdb.Options{Path: w.path, NoSync: true}); err != nil {
		t.Fatal(err)
	}
	w.image = w.read()
	w.fs = crashtest.NewDisk()
	w.fs.Before = w.beforeFileOp
	return w
}

func crashConfig(id raft.ServerID) *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = id
	conf.Logger = hclog.NewNullLogger()
	conf.TrailingLogs = 1
	conf.SnapshotInterval = time.Hour // only on demand
	return conf
}

func (w *watched) read() crashtest.Image {
	image, err := crashtest.ReadImage(w.path)
	if err != nil {
		w.t.Error(err)
	}
	return image
}

// openSnapshots opens the snapshots on a disk in memory.
func openSnapshots(disk *crashtest.Disk) (raft.SnapshotStore, error) {
	s, err := private.OpenSnapshots(disk, "/data/node", 2)
	return s.(raft.SnapshotStore), err
}

// owe updates the state that must survive all later crashes.
func (w *watched) owe(f func(*owed)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f(&w.owed)
}

// beforeFileOp runs before each file operation of the snapshot store. It records the disk states
// that a crash at this moment could leave.
func (w *watched) beforeFileOp(op, path string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, snaps := range w.fs.Crashes(crashtest.Limit(4), w.rng.Uint64()) {
		w.crashes = append(w.crashes, nodeCrash{w.owed, "snapshots", w.image, snaps, w.disk.onDisk()})
	}
	if w.left != nil && w.left(op, path) {
		return crashtest.ErrPretend
	}
	return nil
}

// wrote runs after each write to the log. It records the disk states that a crash during that write
// could leave.
func (w *watched) wrote() {
	image := w.read()
	snaps := w.fs.Crashes(crashtest.Limit(4), uint64(image.Size))
	w.mu.Lock()
	defer w.mu.Unlock()
	logs := crashtest.BoltCrashes(w.image, image, crashtest.Limit(4), w.rng.Uint64())
	few := []crashtest.Crash{logs[0], logs[len(logs)-2], logs[len(logs)-1]}
	for range crashtest.Limit(4) {
		few = append(few, logs[w.rng.IntN(len(logs))])
	}
	for _, log := range few {
		w.crashes = append(w.crashes, nodeCrash{w.owed, "log: " + log.Kind, log.Image, snaps[w.rng.IntN(len(snaps))], w.disk.onDisk()})
	}
	w.image = image
}

// storedJournal is the durable part of a diskJournal.
type storedJournal struct {
	commands    []string
	index, term uint64
}

// diskJournal is a test FSM that implements raft.DurableFSM. It saves its state after every second
// entry.
type diskJournal struct {
	*journal
	storedJournal
	w *watched // records the crashes; nil if none are recorded
}

func (j *diskJournal) onDisk() storedJournal {
	if j == nil {
		return storedJournal{}
	}
	return j.storedJournal
}

// reopen simulates a server start: it loads the stored commands into a new journal.
func (j *diskJournal) reopen(fsm *journal) raft.FSM {
	j.journal = fsm
	fsm.commands, fsm.last = slices.Clone(j.storedJournal.commands), j.index
	return j
}

// flush saves the FSM's state. Before and after saving, it records the disk states that a crash
// could leave.
func (j *diskJournal) flush(index, term uint64) {
	state := storedJournal{j.list(), index, term}
	if j.w == nil {
		j.storedJournal = state
		return
	}
	snaps := j.w.fs.Crashes(crashtest.Limit(2), index)
	j.w.mu.Lock()
	defer j.w.mu.Unlock()
	for _, s := range snaps {
		j.w.crashes = append(j.w.crashes, nodeCrash{j.w.owed, "before the FSM writes", j.w.image, s, j.storedJournal},
			nodeCrash{j.w.owed, "the FSM has written", j.w.image, s, state})
	}
	j.storedJournal = state
}

func (j *diskJournal) Apply(e *raft.Log) any {
	result := j.journal.Apply(e)
	if e.Index%2 == 0 {
		j.flush(e.Index, e.Term)
	}
	return result
}

func (j *diskJournal) LastDurable() (index, term uint64, err error) { return j.index, j.term, nil }

func (j *diskJournal) RestoreAt(snapshot io.ReadCloser, index, term uint64) error {
	err := j.journal.Restore(snapshot)
	if err == nil {
		j.flush(index, term)
	}
	return err
}

// watchedLog is the log and stable store of a watched node.
type watchedLog struct {
	*raftboltdb.BoltStore
	w *watched
}

func (s watchedLog) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

func (s watchedLog) StoreLogs(entries []*raft.Log) error {
	defer s.w.wrote()
	return s.BoltStore.StoreLogs(entries)
}

func (s watchedLog) DeleteRange(lo, hi uint64) error {
	defer s.w.wrote()
	return s.BoltStore.DeleteRange(lo, hi)
}

func (s watchedLog) Set(key, val []byte) error {
	defer s.w.wrote()
	return s.BoltStore.Set(key, val)
}

func (s watchedLog) SetUint64(key []byte, val uint64) error {
	defer s.w.wrote()
	return s.BoltStore.SetUint64(key, val)
}

func (s watchedLog) SetAll(values []raft.StableValue) error {
	defer s.w.wrote()
	return s.BoltStore.SetAll(values)
}

func (s watchedLog) SetsAllOf() raft.StableStore { return s }

// start bootstraps the node, if it is new, and runs it.
func (w *watched) start(config raft.Configuration) {
	w.t.Helper()
	snaps, err := openSnapshots(w.fs)
	if err != nil {
		w.t.Fatal(err)
	}
	trans, log := w.net.Join("addr-"+raft.ServerAddress(w.conf.LocalID)), watchedLog{w.bolt, w}
	if err := raft.BootstrapCluster(w.conf, log, log, snaps, trans, config); err != nil && err != raft.ErrCantBootstrap {
		w.t.Fatal(err)
	}
	w.owe(func(o *owed) { o.configured = true })
	w.fsm = newJournal(w.conf.LocalID)
	var fsm raft.FSM = w.fsm
	if w.disk != nil {
		fsm = w.disk.reopen(w.fsm)
	}
	if w.Raft, err = raft.NewRaft(w.conf, fsm, log, log, snaps, trans); err != nil {
		w.t.Fatal(err)
	}
}

func newJournal(id raft.ServerID) *journal {
	return &journal{id: id, history: &history{commands: map[uint64]string{}}}
}

// during names the current phase of the test, for failure messages.
func (w *watched) during(what string) { w.owe(func(o *owed) { o.doing = what }) }

// applied waits until the node has applied as much as the leader. From then on those commands
// must survive a crash.
func (w *watched) applied(leader *raft.Raft) {
	w.t.Helper()
	await(w.t, "the node to catch up", func() bool { return w.AppliedIndex() >= leader.AppliedIndex() })
	w.owe(func(o *owed) { o.acked, o.term = [][]string{w.fsm.list()}, w.CurrentTerm() })
}

// await waits until a condition holds. It must be called inside a synctest bubble.
func await(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for range int(patience / time.Millisecond) {
		if condition() {
			return
		}
		time.Sleep(time.Millisecond)
	}
	t.Fatalf("timed out waiting for %s", what)
}

// mustDo fails a test unless a future succeeds.
func mustDo(t *testing.T, f raft.Future) {
	t.Helper()
	if err := outcome(f); err != nil {
		t.Fatal(err)
	}
}

// end stops the node. It then starts a new node on each recorded post-crash disk state, and returns
// the first error.
func (w *watched) end(config raft.Configuration) error {
	w.t.Helper()
	mustDo(w.t, w.Shutdown())
	if err := w.bolt.Close(); err != nil {
		w.t.Error(err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.crashes {
		w.tally[c.doing]++
		if err := w.reopen(c, config); err != nil {
			return fmt.Errorf("crash during %s, %s: %w", c.doing, c.kind, err)
		}
	}
	if broken := w.fsm.history.broken; len(broken) > 0 {
		return fmt.Errorf("the FSM's rules were violated after a start: %q", broken)
	}
	w.t.Log("crashes:", w.tally)
	return nil
}

// reopen starts a node on the state that a crash left. If the crash interrupted the bootstrap,
// reopen bootstraps the node again.
func (w *watched) reopen(c nodeCrash, config raft.Configuration) error {
	path := filepath.Join(filepath.Dir(w.path), "crashed.db")
	if err := c.log.WriteFile(path); err != nil {
		return err
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: path, NoSync: true})
	if err != nil {
		return err
	}
	defer bolt.Close()
	snaps, err := openSnapshots(c.snaps)
	if err != nil {
		return err
	}
	trans := rafttest.NewNetwork(1).Join("addr-" + raft.ServerAddress(w.conf.LocalID))
	if !c.configured {
		if err := raft.BootstrapCluster(w.conf, bolt, bolt, snaps, trans, config); err != nil && err != raft.ErrCantBootstrap {
			return err
		}
	}
	// The term is read from the store and not from the node, because the node would hide a stale
	// term by raising it to the term of its last log entry.
	term, err := bolt.GetUint64([]byte("CurrentTerm"))
	if term < c.term {
		return errors.Join(fmt.Errorf("the stable store has term %d, but the node was in term %d", term, c.term), err)
	}
	conf := *w.conf
	// This ID is not a member, so the node appends no entry before the check.
	conf.LocalID = "reader"
	state := newJournal(conf.LocalID)
	var fsm raft.FSM = state
	if w.disk != nil {
		fsm = (&diskJournal{storedJournal: c.fsm}).reopen(state)
	}
	r, err := raft.NewRaft(&conf, fsm, bolt, bolt, snaps, trans)
	if err != nil {
		return err
	}
	synctest.Wait() // lets the FSM apply the entries that are known to be committed
	has, last, applied := state.list(), r.LastIndex(), r.Stats()["applied_index"]
	if broken := state.history.broken; len(broken) > 0 {
		err = fmt.Errorf("the FSM was given entries that it already had: %q", broken)
	} else {
		err = c.check(r, func() ([]string, error) { return withLog(has, bolt, applied, last) })
	}
	return errors.Join(err, r.Shutdown().Error())
}

// withLog returns all commands that a restarted node has. It starts with the argument restored,
// which lists the commands already in the FSM, and appends the commands in the log that the FSM has
// not applied yet.
func withLog(restored []string, log raft.LogStore, applied string, last uint64) ([]string, error) {
	base, err := strconv.ParseUint(applied, 10, 64)
	if err != nil {
		return nil, err
	}
	for i := base + 1; i <= last; i++ {
		var e raft.Log
		if err := log.GetLog(i, &e); err != nil {
			return nil, fmt.Errorf("entry %d: %w", i, err)
		}
		if e.Type == raft.LogCommand {
			restored = append(restored, string(e.Data))
		}
	}
	return restored, nil
}

// check verifies that a restarted node has a configuration and all acknowledged commands.
func (o owed) check(r *raft.Raft, commands func() ([]string, error)) error {
	if n := len(r.GetConfiguration().Configuration().Servers); n == 0 {
		return errors.New("the node has no configuration")
	}
	got, err := commands()
	if err != nil {
		return err
	}
	for _, acked := range o.acked {
		if len(got) >= len(acked) && slices.Equal(got[:len(acked)], acked) {
			return nil
		}
	}
	return fmt.Errorf("the node has %q, but %q was acknowledged", got, o.acked)
}

// crashAlone bootstraps a single server, which then takes snapshots, compacts its log, restores a
// backup and restarts. Throughout, crashAlone records the disk states that a crash could leave. It
// then starts a node on each of these states, and returns the first error.
func crashAlone(t *testing.T, onDisk bool, left func(op, path string) bool) (err error) {
	synctest.Test(t, func(t *testing.T) {
		w := newWatched(t, rafttest.NewNetwork(1), "x", left)
		if onDisk {
			w.disk = &diskJournal{w: w}
		}
		config := raft.Configuration{Servers: []raft.Server{{ID: "x", Address: "addr-x"}}}
		w.during("bootstrap")
		w.start(config)
		await(t, "a leader", func() bool { return w.State() == raft.Leader })
		n := 0
		apply := func(count int) {
			for range count {
				n++
				mustDo(t, w.Apply(fmt.Appendf(nil, "command %d", n), 0))
				w.applied(w.Raft)
			}
		}
		w.during("writes")
		apply(4)
		for range 3 {
			w.during("snapshot")
			mustDo(t, w.Snapshot())
			synctest.Wait() // lets the compaction finish
			w.during("writes after a snapshot")
			apply(3)
		}
		w.during("restore")
		w.owe(func(o *owed) { o.acked = append(o.acked, []string{"x", "y"}) })
		if err := (&node{Raft: w.Raft}).restoreTo("x", "y"); err != nil {
			t.Fatal(err)
		}
		w.applied(w.Raft)
		w.during("writes after a restore")
		apply(2)
		w.during("restart")
		mustDo(t, w.Shutdown())
		w.start(config)
		await(t, "a leader", func() bool { return w.State() == raft.Leader })
		w.during("writes after a restart")
		mustDo(t, w.Barrier(0))
		apply(2)
		err = w.end(config)
	})
	return err
}

func TestNodeCrashAlone(t *testing.T) {
	if err := crashAlone(t, false, nil); err != nil {
		t.Error(err)
	}
}

// After any crash, a DurableFSM is given every entry exactly once (R27). This holds no matter how
// much of the log, the snapshots and the FSM's own state has survived.
func TestNodeCrashAloneWithDurableFSM(t *testing.T) {
	need.Slow(t)
	if err := crashAlone(t, true, nil); err != nil {
		t.Error(err)
	}
}

// The crash test detects a planted fault: the log is compacted before its snapshot is durable.
func TestNodeCrashFindsEarlyCompaction(t *testing.T) {
	need.Slow(t)
	err := crashAlone(t, false, func(op, path string) bool { return op == "syncdir" && filepath.Base(path) == "snapshots" })
	if err == nil {
		t.Error("the missing sync was not found")
	}
	t.Log(err)
}

// A former leader with uncommitted entries installs a snapshot and discards its log. No crash
// during these steps loses an acknowledged write.
func TestNodeCrashInInstall(t *testing.T) {
	need.Slow(t)
	t.Run("FSM in memory", func(t *testing.T) { crashInInstall(t, false) })
	t.Run("DurableFSM", func(t *testing.T) { crashInInstall(t, true) })
}

func crashInInstall(t *testing.T, onDisk bool) {
	synctest.Test(t, func(t *testing.T) {
		net := rafttest.NewNetwork(1)
		net.SetLatency(time.Millisecond, time.Millisecond)
		var config raft.Configuration
		for _, id := range []raft.ServerID{"x", "p", "q"} {
			config.Servers = append(config.Servers, raft.Server{ID: id, Address: "addr-" + raft.ServerAddress(id)})
		}
		w := newWatched(t, net, "x", nil)
		if onDisk {
			w.disk = &diskJournal{w: w}
		}
		w.during("bootstrap")
		w.start(config)
		p, q := newPeer(t, net, "p", config), newPeer(t, net, "q", config)
		leader := func(among ...*raft.Raft) (leader *raft.Raft) {
			await(t, "a leader", func() bool {
				for _, r := range among {
					if r.State() == raft.Leader && outcome(r.VerifyLeader()) == nil {
						leader = r
					}
				}
				return leader != nil
			})
			return leader
		}
		w.during("writes as a follower or leader")
		lead := leader(w.Raft, p, q)
		for i := range 3 {
			mustDo(t, lead.Apply(fmt.Appendf(nil, "common %d", i), 0))
			w.applied(lead)
		}
		if lead != w.Raft {
			mustDo(t, lead.LeadershipTransferToServer("x", "addr-x"))
			leader(w.Raft)
		}
		w.applied(w.Raft)
		w.during("writes that are lost")
		for _, peer := range []raft.ServerAddress{"addr-p", "addr-q"} {
			net.Cut("addr-x", peer)
			net.Cut(peer, "addr-x")
		}
		for i := range 20 { // more entries than the next leader will append
			w.Apply(fmt.Appendf(nil, "lost %d", i), 0)
			synctest.Wait()
		}
		lead = leader(p, q)
		for i := range 4 {
			mustDo(t, lead.Apply(fmt.Appendf(nil, "new %d", i), 0))
		}
		mustDo(t, lead.Snapshot())
		synctest.Wait()
		w.during("install")
		net.Heal()
		await(t, "the snapshot", func() bool { return w.Stats()["last_snapshot_index"] != "0" })
		lead = leader(w.Raft, p, q)
		w.applied(lead)
		w.during("writes after an install")
		for i := range 3 {
			mustDo(t, lead.Apply(fmt.Appendf(nil, "after %d", i), 0))
			w.applied(lead)
		}
		mustDo(t, p.Shutdown())
		mustDo(t, q.Shutdown())
		if err := w.end(config); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute) // lets pending requests time out
	})
}

// newPeer starts a server whose stores are in memory.
func newPeer(t *testing.T, net *rafttest.Network, id raft.ServerID, config raft.Configuration) *raft.Raft {
	store, snaps, trans := raft.NewInmemStore(), raft.NewInmemSnapshotStore(), net.Join("addr-"+raft.ServerAddress(id))
	conf := crashConfig(id)
	if err := raft.BootstrapCluster(conf, store, store, snaps, trans, config); err != nil {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, newJournal(id), store, store, snaps, trans)
	if err != nil {
		t.Fatal(err)
	}
	return r
}
