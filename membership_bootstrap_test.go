package raft

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// offline holds the stores of a node that is not running. Each store operation first calls a hook,
// which can make the operation fail.
type offline struct {
	*InmemStore
	files  *crashtest.Disk
	before func(op string) error
}

func newOffline() *offline {
	d := &offline{InmemStore: NewInmemStore()}
	d.restart(crashtest.NewDisk())
	return d
}

// restart replaces the node's simulated disk with the given one. It also clears the hook d.before,
// so that all store operations succeed again.
func (d *offline) restart(files *crashtest.Disk) {
	d.before = func(op string) error { return nil }
	d.files = files
	d.files.Before = func(op, path string) error { return d.before(op + " " + filepath.Base(path)) }
}

func (d *offline) snaps(t *testing.T) SnapshotStore {
	t.Helper()
	s, err := openFileSnapshotStore(d.files, "/data/node", 2, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func (d *offline) FirstIndex() (uint64, error) {
	if err := d.before("FirstIndex"); err != nil {
		return 0, err
	}
	return d.InmemStore.FirstIndex()
}

func (d *offline) LastIndex() (uint64, error) {
	if err := d.before("LastIndex"); err != nil {
		return 0, err
	}
	return d.InmemStore.LastIndex()
}

func (d *offline) GetLog(index uint64, log *Log) error {
	if err := d.before("GetLog"); err != nil {
		return err
	}
	return d.InmemStore.GetLog(index, log)
}

func (d *offline) StoreLog(log *Log) error {
	if err := d.before("StoreLog"); err != nil {
		return err
	}
	return d.InmemStore.StoreLog(log)
}

// DeleteRange deletes entry by entry, so that a crash can interrupt it.
func (d *offline) DeleteRange(min, max uint64) error {
	for ; min <= max; min++ {
		if err := d.before("DeleteRange"); err != nil {
			return err
		}
		if err := d.InmemStore.DeleteRange(min, min); err != nil {
			return err
		}
	}
	return nil
}

func (d *offline) GetUint64(key []byte) (uint64, error) {
	if err := d.before("GetUint64"); err != nil {
		return 0, err
	}
	return d.InmemStore.GetUint64(key)
}

func (d *offline) SetAll(values []StableValue) error {
	if err := d.before("SetAll"); err != nil {
		return err
	}
	return d.InmemStore.SetAll(values)
}

// entry builds a log entry from text: "(a b-)" is a configuration, "noop" is a no-op, and any other
// text is a command.
func entry(index, term uint64, text string) *Log {
	e := &Log{Index: index, Term: term, Type: LogCommand, Data: []byte(text)}
	switch {
	case strings.HasPrefix(text, "("):
		e.Type, e.Data = LogConfiguration, EncodeConfiguration(configOf(strings.Trim(text, "()")))
	case text == "noop":
		e.Type, e.Data = LogNoop, nil
	}
	return e
}

// write stores consecutive entries of one term, and sets the current term to that term.
func (d *offline) write(t *testing.T, first, term uint64, entries ...string) {
	t.Helper()
	for i, text := range entries {
		if err := d.StoreLog(entry(first+uint64(i), term, text)); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.SetUint64(keyCurrentTerm, term); err != nil {
		t.Fatal(err)
	}
}

// snapshot stores a snapshot of a linesFSM.
func (d *offline) snapshot(t *testing.T, index, term uint64, configuration string, configurationIndex uint64, lines ...string) {
	t.Helper()
	sink, err := d.snaps(t).Create(1, index, term, configOf(configuration), configurationIndex, addrTransport{})
	if err != nil {
		t.Fatal(err)
	}
	if err := (linesSnapshot{lines: lines}).Persist(sink); err != nil {
		t.Fatal(err)
	}
}

// linesFSM is an FSM that records its commands. It implements BatchingFSM, but panics if ApplyBatch
// is called.
type linesFSM struct {
	lines    []string
	released int
	failure  error // the error with which Persist fails
}

func (f *linesFSM) Apply(l *Log) any {
	if l.Type != LogCommand {
		panic("Apply of " + l.Type.String())
	}
	f.lines = append(f.lines, string(l.Data))
	return nil
}

func (f *linesFSM) ApplyBatch([]*Log) []any { panic("linesFSM.ApplyBatch must not be called") }

func (f *linesFSM) Snapshot() (FSMSnapshot, error) {
	return linesSnapshot{f.lines, &f.released, f.failure}, nil
}

func (f *linesFSM) Restore(rc io.ReadCloser) error {
	buf, err := io.ReadAll(rc)
	f.lines = strings.Fields(string(buf))
	return errors.Join(err, rc.Close())
}

type linesSnapshot struct {
	lines    []string
	released *int
	failure  error
}

func (s linesSnapshot) Persist(sink SnapshotSink) error {
	if _, err := io.WriteString(sink, strings.Join(s.lines, " ")); err != nil {
		return err
	}
	if s.failure != nil {
		return s.failure
	}
	return sink.Close()
}

func (s linesSnapshot) Release() { *s.released++ }

func testConfig() *Config {
	c := DefaultConfig()
	c.LocalID = "a"
	c.Logger = hclog.NewNullLogger()
	return c
}

func (d *offline) plan(t *testing.T) (string, error) {
	t.Helper()
	p, err := PlanRecovery(d, d, d.snaps(t), addrTransport{})
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("term %d, last %d@%d, snapshot %d, %d entries, (%s) of %d", p.CurrentTerm, p.LastIndex, p.LastTerm,
		p.SnapshotIndex, p.Entries, memberText(p.Configuration), p.ConfigurationIndex), nil
}

func (d *offline) mustPlan(t *testing.T) string {
	t.Helper()
	plan, err := d.plan(t)
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func TestBootstrapCluster(t *testing.T) {
	for version, want := range map[ProtocolVersion]LogType{1: LogRemovePeerDeprecated, 2: LogRemovePeerDeprecated, 3: LogConfiguration} {
		d, conf := newOffline(), testConfig()
		conf.ProtocolVersion = version
		if err := BootstrapCluster(conf, d, d, d.snaps(t), addrTransport{}, configOf("A B")); err != nil {
			t.Fatal(err)
		}
		if got, want := d.mustPlan(t), "term 1, last 1@1, snapshot 0, 1 entries, (A B) of 1"; got != want {
			t.Errorf("version %d: %s, want %s", version, got, want)
		}
		var e Log
		if err := d.GetLog(1, &e); err != nil || e.Type != want || !e.AppendedAt.IsZero() {
			t.Errorf("version %d: entry %+v, %v", version, e, err)
		}
		err := BootstrapCluster(conf, d, d, d.snaps(t), addrTransport{}, configOf("A B"))
		if err != ErrCantBootstrap {
			t.Errorf("version %d: a second bootstrap returned %v, want ErrCantBootstrap", version, err)
		}
	}
}

// A bootstrap that fails between writing the term and writing the first entry can be repeated.
func TestBootstrapInterrupted(t *testing.T) {
	d := newOffline()
	d.before = failOn("StoreLog")
	if err := BootstrapCluster(testConfig(), d, d, d.snaps(t), addrTransport{}, configOf("A")); !errors.Is(err, errInjected) {
		t.Fatal(err)
	}
	d.before = failOn("nothing")
	if term, err := d.GetUint64(keyCurrentTerm); term != bootstrapTerm || err != nil {
		t.Fatalf("after the failed bootstrap the term is %d (error %v), want bootstrapTerm", term, err)
	}
	if err := BootstrapCluster(testConfig(), d, d, d.snaps(t), addrTransport{}, configOf("A")); err != nil {
		t.Error(err)
	}
	if got, want := d.mustPlan(t), "term 1, last 1@1, snapshot 0, 1 entries, (A) of 1"; got != want {
		t.Errorf("the stores hold %s, want %s", got, want)
	}
}

func TestBootstrapClusterFails(t *testing.T) {
	for _, tt := range []struct {
		servers, failing, want string
	}{
		{"b-", "", "need at least one voter in configuration: {[{Nonvoter b B}]}"},
		{"a", "GetUint64", "failed to check for existing state: failed to read current term: injected"},
		{"a", "LastIndex", "failed to check for existing state: failed to get last log index: injected"},
		{"a", "readdir snapshots", "failed to check for existing state: failed to list snapshots: injected"},
		{"a", "SetAll", "failed to save current term: injected"},
		{"a", "StoreLog", "failed to append configuration entry to log: injected"},
	} {
		d := newOffline()
		snaps := d.snaps(t)
		d.before = failOn(tt.failing)
		err := BootstrapCluster(testConfig(), d, d, snaps, addrTransport{}, configOf(tt.servers))
		if err == nil || err.Error() != tt.want || tt.failing != "" && !errors.Is(err, errInjected) {
			t.Errorf("%s fails: %v, want %q", tt.failing, err, tt.want)
		}
		if last, err := d.InmemStore.LastIndex(); last != 0 || err != nil {
			t.Errorf("%s fails: last index is %d, %v", tt.failing, last, err)
		}
	}
	d := newOffline()
	if err := BootstrapCluster(DefaultConfig(), d, d, d.snaps(t), addrTransport{}, configOf("a")); err == nil || err.Error() != "LocalID cannot be empty" {
		t.Errorf("invalid Config: %v", err)
	}
}

func failOn(failing string) func(op string) error {
	return func(op string) error {
		if op == failing {
			return errInjected
		}
		return nil
	}
}

func TestHasExistingState(t *testing.T) {
	for _, tt := range []struct {
		what string
		make func(t *testing.T, d *offline)
		want bool
	}{
		{"nothing", func(t *testing.T, d *offline) {}, false},
		{"a term", func(t *testing.T, d *offline) { d.write(t, 1, 2) }, true},
		{"the term of a bootstrap that was interrupted", func(t *testing.T, d *offline) { d.write(t, 1, 1) }, false},
		{"an entry", func(t *testing.T, d *offline) { d.write(t, 1, 0, "x") }, true},
		{"a snapshot", func(t *testing.T, d *offline) { d.snapshot(t, 1, 1, "a", 1) }, true},
	} {
		d := newOffline()
		tt.make(t, d)
		if got, err := HasExistingState(d, d, d.snaps(t)); got != tt.want || err != nil {
			t.Errorf("stores with %s: HasExistingState returned %v, %v", tt.what, got, err)
		}
	}
}

// histories lists test cases for recovery. Each case sets up a node's stores, and gives the
// expected recovery plan and the commands that the FSM should receive.
var histories = []struct {
	name  string
	make  func(t *testing.T, d *offline)
	plan  string // the expected plan, or the start of the expected error
	lines string
}{
	{"log only", func(t *testing.T, d *offline) {
		d.write(t, 1, 1, "(a b)", "x", "noop", "(a b c)", "y")
	}, "term 1, last 5@1, snapshot 0, 5 entries, (a b c) of 4", "x y"},
	{"snapshot only", func(t *testing.T, d *offline) {
		d.write(t, 1, 2)
		d.snapshot(t, 7, 2, "a b", 3, "x")
	}, "term 2, last 7@2, snapshot 7, 0 entries, (a b) of 3", "x"},
	{"snapshot and log", func(t *testing.T, d *offline) {
		d.write(t, 5, 2, "old", "old", "old")
		d.snapshot(t, 7, 2, "a b", 3, "x")
		d.write(t, 8, 3, "y", "(a c)")
	}, "term 3, last 9@3, snapshot 7, 2 entries, (a c) of 9", "x y"},
	{"log behind the snapshot", func(t *testing.T, d *offline) {
		d.write(t, 1, 2, "(a)", "old")
		d.snapshot(t, 7, 2, "a b", 3, "x")
	}, "term 2, last 7@2, snapshot 7, 0 entries, (a b) of 3", "x"},
	{"log compacted up to the snapshot", func(t *testing.T, d *offline) {
		d.snapshot(t, 7, 2, "a b", 3, "x")
		d.write(t, 8, 2, "y")
	}, "term 2, last 8@2, snapshot 7, 1 entries, (a b) of 3", "x y"},
	{"a gap where a user's Restore was", func(t *testing.T, d *offline) {
		d.write(t, 1, 2, "(a)", "old")
		d.snapshot(t, 7, 2, "a b", 3, "x")
		d.write(t, 8, 2, "y")
	}, "term 2, last 8@2, snapshot 7, 1 entries, (a b) of 3", "x y"},
	// The node stopped between installing the snapshot and dropping its log (R10).
	{"log contradicts the snapshot", func(t *testing.T, d *offline) {
		d.write(t, 5, 1, "bad", "bad", "bad", "(z)")
		d.snapshot(t, 7, 2, "a b", 3, "x")
	}, "term 1, last 7@2, snapshot 7, 0 entries, (a b) of 3", "x"},
	{"log of an older term begins above the snapshot", func(t *testing.T, d *offline) {
		d.write(t, 8, 1, "bad", "(z)")
		d.snapshot(t, 7, 2, "a b", 3, "x")
	}, "term 1, last 7@2, snapshot 7, 0 entries, (a b) of 3", "x"},
	{"newest snapshot damaged", func(t *testing.T, d *offline) {
		d.write(t, 1, 1, "(a b)", "x", "y", "z")
		d.snapshot(t, 2, 1, "a b", 1, "x")
		d.snapshot(t, 3, 1, "a b", 1, "x", "y")
		d.damage(t, "1-3-")
	}, "term 1, last 4@1, snapshot 2, 2 entries, (a b) of 1", "x y z"},
	{"all snapshots damaged", func(t *testing.T, d *offline) {
		d.write(t, 1, 1, "(a b)", "x", "y", "z")
		d.snapshot(t, 3, 1, "a b", 1, "x", "y")
		d.damage(t, "1-3-")
	}, "failed to load any existing snapshots: ", ""},
	{"gap above the snapshot", func(t *testing.T, d *offline) {
		d.snapshot(t, 7, 2, "a b", 3, "x")
		d.write(t, 9, 2, "y")
	}, "failed to get log at index 8: log not found", ""},
	{"log begins too late", func(t *testing.T, d *offline) {
		d.write(t, 2, 1, "y")
	}, "failed to get log at index 1: log not found", ""},
	{"missing entry", func(t *testing.T, d *offline) {
		d.write(t, 1, 1, "(a)", "x")
		d.write(t, 4, 1, "y")
	}, "failed to get log at index 3: log not found", ""},
	{"terms fall", func(t *testing.T, d *offline) {
		d.write(t, 1, 2, "(a)", "x")
		d.write(t, 3, 1, "y")
	}, "log at index 3 has term 1 after term 2", ""},
}

// damage corrupts the data of the snapshot whose name begins with prefix.
func (d *offline) damage(t *testing.T, prefix string) {
	t.Helper()
	entries, err := d.files.ReadDir("/data/node/snapshots")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), prefix) {
			continue
		}
		f, err := d.files.Create(filepath.Join("/data/node/snapshots", e.Name(), stateName))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write([]byte("damage")); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(f.Sync(), f.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

// whole returns the contents of all stores as text, for comparison.
func (d *offline) whole(t *testing.T) string {
	t.Helper()
	var names []string
	entries, err := d.files.ReadDir("/data/node/snapshots")
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	h, err := loadHardState(d)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprint(names, contents(t, d.InmemStore), stateText(h))
}

func TestPlanRecovery(t *testing.T) {
	for _, tt := range histories {
		d := newOffline()
		tt.make(t, d)
		before := d.whole(t)
		got, err := d.plan(t)
		if err != nil {
			got = err.Error()
		}
		if !strings.HasPrefix(got, tt.plan) {
			t.Errorf("%s: the plan is %s, want %s", tt.name, got, tt.plan)
		}
		if after := d.whole(t); after != before {
			t.Errorf("%s: changed\n%s to\n%s", tt.name, before, after)
		}
	}
}

// GetConfiguration changes neither the stores nor its Config, and needs no FSM. It also sends no
// message: the test's transport, addrTransport, panics on any attempt to send.
func TestGetConfiguration(t *testing.T) {
	for _, tt := range histories {
		d := newOffline()
		tt.make(t, d)
		before, conf := d.whole(t), testConfig()
		conf.Logger, conf.LogLevel = nil, "OFF"
		confBefore := *conf
		c, err := GetConfiguration(conf, nil, d, d, d.snaps(t), addrTransport{})
		got := memberText(c)
		if err != nil {
			got = err.Error()
		}
		want := tt.plan
		if _, after, ok := strings.Cut(want, "("); ok {
			want, _, _ = strings.Cut(after, ")")
		}
		if !strings.HasPrefix(got, want) {
			t.Errorf("%s: the configuration is %s, want %s", tt.name, got, want)
		}
		if *conf != confBefore {
			t.Errorf("%s: Config changed to %+v", tt.name, conf)
		}
		if after := d.whole(t); after != before {
			t.Errorf("%s: changed\n%s to\n%s", tt.name, before, after)
		}
	}
}

func TestGetConfigurationWithoutState(t *testing.T) {
	d := newOffline()
	c, err := GetConfiguration(testConfig(), nil, d, d, d.snaps(t), addrTransport{})
	if err != nil || c.Servers != nil {
		t.Errorf("got configuration %v and error %v, want neither", c, err)
	}
}

// With NoSnapshotRestoreOnStart, GetConfiguration uses the newest snapshot without verifying its
// data, as a starting node does.
func TestGetConfigurationOfUnreadSnapshot(t *testing.T) {
	d, conf := newOffline(), testConfig()
	conf.NoSnapshotRestoreOnStart = true
	d.snapshot(t, 2, 1, "a", 1)
	d.snapshot(t, 3, 1, "a b", 3)
	d.damage(t, "1-3-")
	c, err := GetConfiguration(conf, nil, d, d, d.snaps(t), addrTransport{})
	if err != nil || memberText(c) != "a b" {
		t.Errorf("got configuration %v and error %v, want servers a and b", c, err)
	}
}

// RecoverCluster turns the state that PlanRecovery describes into a snapshot and empties the log.
// If PlanRecovery fails, RecoverCluster fails too and changes nothing.
func TestRecoverCluster(t *testing.T) {
	for _, tt := range histories {
		d, fsm := newOffline(), &linesFSM{}
		tt.make(t, d)
		before := d.whole(t)
		plan, planErr := d.plan(t)
		err := RecoverCluster(testConfig(), fsm, d, d, d.snaps(t), addrTransport{}, configOf("r s-"))
		if planErr != nil {
			want := strings.Replace(tt.plan, "failed to load", "failed to restore any of the available snapshots: failed to load", 1)
			if err == nil || !strings.HasPrefix(err.Error(), want) {
				t.Errorf("%s: got error %v, want %s", tt.name, err, want)
			}
			if after := d.whole(t); after != before {
				t.Errorf("%s: changed\n%s to\n%s", tt.name, before, after)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: the recovery failed: %v", tt.name, err)
			continue
		}
		if fsm.released != 1 {
			t.Errorf("%s: the FSM's snapshot was released %d times, want once", tt.name, fsm.released)
		}
		d.checkRecovered(t, tt.name, plan, tt.lines)
	}
}

// withoutDraw replaces the term in a plan by least, if a recovery can have drawn that term from
// least on.
func withoutDraw(t *testing.T, plan string, least uint64) string {
	first, rest, _ := strings.Cut(plan, ", ")
	if term := parseUint(t, strings.TrimPrefix(first, "term ")); term < least || term >= least+recoverySpread {
		return plan
	}
	return fmt.Sprintf("term %d, %s", least, rest)
}

// checkRecovered checks that the stores hold the planned state as a snapshot, and an empty log.
func (d *offline) checkRecovered(t *testing.T, name, plan, lines string) {
	t.Helper()
	words := strings.Split(plan, ", ")
	last, lastTerm, _ := strings.Cut(strings.TrimPrefix(words[1], "last "), "@")
	term := max(parseUint(t, strings.TrimPrefix(words[0], "term ")), parseUint(t, lastTerm)) + recoveryTermJump
	want := fmt.Sprintf("term %d, %s, snapshot %s, 0 entries, (r s-) of 1", term, words[1], last)
	if got := withoutDraw(t, d.mustPlan(t), term); got != want {
		t.Errorf("%s: recovered to %s, want %s", name, got, want)
	}
	if last, err := d.LastIndex(); last != 0 || err != nil {
		t.Errorf("%s: the log ends at %d, %v", name, last, err)
	}
	fsm := &linesFSM{}
	if _, err := replay(fsm, d, d.snaps(t), hclog.NewNullLogger(), func(_ *SnapshotMeta, rc io.ReadCloser) error { return fsm.Restore(rc) }); err != nil || strings.Join(fsm.lines, " ") != lines {
		t.Errorf("%s: the FSM restores %v, %v, want %s", name, fsm.lines, err, lines)
	}
}

// RecoverCluster writes a snapshot even for a server that has stored a term but no log, because
// followers will learn the configuration from that snapshot.
func TestRecoverClusterOfATerm(t *testing.T) {
	d := newOffline()
	d.write(t, 1, 3)
	if err := RecoverCluster(testConfig(), &linesFSM{}, d, d, d.snaps(t), addrTransport{}, configOf("r s-")); err != nil {
		t.Fatal(err)
	}
	if got, want := withoutDraw(t, d.mustPlan(t), 3+recoveryTermJump), fmt.Sprintf("term %d, last 1@1, snapshot 1, 0 entries, (r s-) of 1", 3+recoveryTermJump); got != want {
		t.Errorf("recovered to %s, want %s", got, want)
	}
}

// RecoverCluster refuses to run if the stores' newest state is in a damaged snapshot. A recovery
// would not help, because the server could still not start until that snapshot is removed.
func TestRecoverClusterBesideADamagedSnapshot(t *testing.T) {
	d := newOffline()
	d.write(t, 1, 1)
	d.snapshot(t, 2, 1, "a b", 1, "x")
	d.snapshot(t, 3, 1, "a b", 1, "x", "y")
	d.damage(t, "1-3-")
	before := d.whole(t)
	_, planErr := d.plan(t)
	err := RecoverCluster(testConfig(), &linesFSM{}, d, d, d.snaps(t), addrTransport{}, configOf("r"))
	for _, err := range []error{planErr, err} {
		if err == nil || !strings.HasPrefix(err.Error(), "snapshot 1-3-") {
			t.Errorf("got error %v, want one that names the damaged snapshot", err)
		}
	}
	if after := d.whole(t); after != before {
		t.Errorf("the failed recovery changed the stores from\n%s to\n%s", before, after)
	}
}

func TestRecoverClusterRefuses(t *testing.T) {
	d := newOffline()
	recover := func(conf *Config, servers string) error {
		return RecoverCluster(conf, &linesFSM{}, d, d, d.snaps(t), addrTransport{}, configOf(servers))
	}
	for _, tt := range []struct {
		err  error
		want string
	}{
		{recover(DefaultConfig(), "a"), "LocalID cannot be empty"},
		{recover(testConfig(), "a-"), "need at least one voter in configuration: {[{Nonvoter a A}]}"},
		{recover(testConfig(), "a"), "refused to recover cluster with no initial state, this is probably an operator error"},
	} {
		if tt.err == nil || tt.err.Error() != tt.want {
			t.Errorf("got error %v, want %q", tt.err, tt.want)
		}
	}
}

// RecoverCluster leaves the stores unchanged if the FSM fails to persist its snapshot.
func TestRecoverClusterFSMFails(t *testing.T) {
	d, fsm := newOffline(), &linesFSM{failure: errInjected}
	d.write(t, 1, 1, "(a)", "x")
	snaps := d.snaps(t)
	before := d.whole(t)
	err := RecoverCluster(testConfig(), fsm, d, d, snaps, addrTransport{}, configOf("r"))
	if want := "failed to persist snapshot: injected"; err == nil || err.Error() != want || !errors.Is(err, errInjected) {
		t.Errorf("got error %v, want %q", err, want)
	}
	if after := d.whole(t); after != before || fsm.released != 1 {
		t.Errorf("the snapshot was released %d times, and the stores went from\n%s to\n%s", fsm.released, before, after)
	}
}

// An error or a crash may interrupt a recovery at any operation. The stores then hold either the
// complete old state or the complete recovered state, and repeating the recovery succeeds.
func TestRecoverClusterCrash(t *testing.T) {
	need.Slow(t)
	const lines = "x y"
	old := "term 3, last 9@3, snapshot 7, 2 entries, (a c) of 9"
	stored := "term 3, last 9@3, snapshot 9, 0 entries, (r s-) of 1"
	recovered := strings.Replace(stored, "3", fmt.Sprint(3+recoveryTermJump), 1)
	seen := make(map[string]bool)
	for limit, finished := 0, false; !finished; limit++ {
		for i, keep := range []crashtest.Choose{crashtest.Nothing, crashtest.Everything, crashtest.Some(1, 1), crashtest.Some(2, 2), nil} {
			d := newOffline()
			d.write(t, 5, 2, "old", "old", "old")
			d.snapshot(t, 7, 2, "a b", 3, "x")
			d.write(t, 8, 3, "y", "(a c)")
			snaps, ops := d.snaps(t), 0
			d.before = func(op string) error {
				if ops++; ops > limit {
					return crashtest.ErrCrashed
				}
				return nil
			}
			err := RecoverCluster(testConfig(), &linesFSM{}, d, d, snaps, addrTransport{}, configOf("r s-"))
			finished = ops <= limit
			if finished && err != nil {
				t.Fatal(err)
			}
			files := d.files
			if keep != nil {
				files = files.Crash(keep)
			}
			d.restart(files)
			drawn := d.mustPlan(t)
			plan := withoutDraw(t, drawn, 3+recoveryTermJump)
			seen[plan] = true
			if plan != old && plan != stored && plan != recovered || err == nil && plan != recovered {
				t.Fatalf("stopped at %d (%d) with %v: %s", limit, i, err, plan)
			}
			if first, _ := d.InmemStore.FirstIndex(); plan == old && first != 5 {
				t.Fatalf("stopped at %d (%d): the log was compacted to %d although the old state still needs it", limit, i, first)
			}
			if err := RecoverCluster(testConfig(), &linesFSM{}, d, d, d.snaps(t), addrTransport{}, configOf("r s-")); err != nil {
				t.Fatalf("stopped at %d (%d), repeated: %v", limit, i, err)
			}
			d.checkRecovered(t, fmt.Sprintf("stopped at %d (%d), repeated", limit, i), drawn, lines)
		}
	}
	if !seen[old] || !seen[recovered] {
		t.Errorf("the interruptions did not leave both the old and the recovered state, only %v", seen)
	}
}

// RecoverCluster returns each error of a store, and names the operation that failed.
func TestRecoverClusterStoreErrors(t *testing.T) {
	for failing, want := range map[string]string{
		"GetUint64": "failed to check for existing state: failed to read current term: injected",
		"GetLog":    "failed to get log at index 7: injected",
		"mkdir":     "failed to create snapshot: failed to make snapshot directory: injected",
		// The rename happens when Persist closes the sink.
		"rename":            "failed to persist snapshot: injected",
		"FirstIndex":        "failed to get first log index: injected",
		"DeleteRange":       "log compaction failed: injected",
		"readdir snapshots": "failed to list snapshots: injected",
	} {
		d := newOffline()
		d.write(t, 7, 2, "old", "y")
		d.snapshot(t, 7, 2, "a b", 3, "x")
		snaps := d.snaps(t)
		d.before = func(op string) error {
			if op == failing || slices.Contains([]string{"mkdir", "rename"}, failing) && strings.HasPrefix(op, failing) {
				return errInjected
			}
			return nil
		}
		err := RecoverCluster(testConfig(), &linesFSM{}, d, d, snaps, addrTransport{}, configOf("r"))
		if err == nil || err.Error() != want || !errors.Is(err, errInjected) {
			t.Errorf("%s fails: %v, want %q", failing, err, want)
		}
	}
}

// RecoverCluster with a nil FSM only appends a configuration entry. An error or a crash at any
// operation loses nothing, and repeating the recovery succeeds.
func TestRecoverClusterWithoutFSM(t *testing.T) {
	recover := func(d *offline, snaps SnapshotStore) error {
		return RecoverCluster(testConfig(), nil, d, d, snaps, addrTransport{}, configOf("a"))
	}
	for _, tt := range histories {
		for limit, finished := 0, false; !finished; limit++ {
			d := newOffline()
			tt.make(t, d)
			plan, planErr := PlanRecovery(d, d, d.snaps(t), addrTransport{})
			snaps, ops := d.snaps(t), 0
			d.before = func(op string) error {
				if op == "DeleteRange" {
					return nil // Real stores delete a range atomically.
				}
				if ops++; ops > limit {
					return crashtest.ErrCrashed
				}
				return nil
			}
			err := recover(d, snaps)
			d.restart(d.files)
			if finished = ops <= limit; finished && planErr != nil {
				if err == nil || !strings.HasPrefix(err.Error(), tt.plan) {
					t.Errorf("%s: got error %v, want %s", tt.name, err, tt.plan)
				}
				continue
			}
			if planErr != nil {
				continue
			}
			if finished && err != nil {
				t.Fatalf("%s: the recovery failed: %v", tt.name, err)
			}
			// The interrupted recovery must have kept the history, and must be repeatable.
			if !finished {
				d.checkHistory(t, tt.name, tt.lines)
				if err := recover(d, d.snaps(t)); err != nil {
					t.Fatalf("%s, stopped at %d: %v", tt.name, limit, err)
				}
			}
			d.checkHistory(t, tt.name, tt.lines)
			got, err := PlanRecovery(d, d, d.snaps(t), addrTransport{})
			hard, err1 := loadHardState(d)
			if err := errors.Join(err, err1); err != nil {
				t.Fatal(err)
			}
			if got.LastIndex <= plan.LastIndex || got.ConfigurationIndex != got.LastIndex || memberText(got.Configuration) != "a" {
				t.Errorf("%s, stopped at %d: %+v, was %+v", tt.name, limit, got, plan)
			}
			if hard.term != got.LastTerm || hard.vote.id != "a" || hard.term < max(plan.CurrentTerm, plan.LastTerm)+recoveryTermJump {
				t.Errorf("%s, stopped at %d: %s, and the last entry is of term %d", tt.name, limit, stateText(hard), got.LastTerm)
			}
		}
	}
}

// checkHistory checks the commands that an FSM gets when the stores are replayed.
func (d *offline) checkHistory(t *testing.T, name, lines string) {
	t.Helper()
	fsm := &linesFSM{}
	if _, err := replay(fsm, d, d.snaps(t), hclog.NewNullLogger(), func(_ *SnapshotMeta, rc io.ReadCloser) error { return fsm.Restore(rc) }); err != nil || strings.Join(fsm.lines, " ") != lines {
		t.Errorf("%s: the FSM has %v, %v, want %s", name, fsm.lines, err, lines)
	}
}

// Two servers of one cluster that are recovered separately write their new entries with different
// terms, so their logs cannot be confused.
func TestRecoverTwoServers(t *testing.T) {
	var terms []uint64
	for range 2 {
		d := newOffline()
		d.write(t, 1, 1, "(a b c)", "x")
		if err := RecoverCluster(testConfig(), nil, d, d, d.snaps(t), addrTransport{}, configOf("a")); err != nil {
			t.Fatal(err)
		}
		plan, err := PlanRecovery(d, d, d.snaps(t), addrTransport{})
		if err != nil {
			t.Fatal(err)
		}
		terms = append(terms, plan.LastTerm)
	}
	if terms[0] == terms[1] {
		t.Errorf("both have an entry of term %d", terms[0])
	}
}

// A server that has lost its disk may not vote, and RecoverCluster with a nil FSM allows it to vote
// again. The call fails if the new configuration has more than one member, or if the server's FSM
// has not restored the newest snapshot.
func TestRecoverClusterWithoutFSMConditions(t *testing.T) {
	d := newOffline()
	d.write(t, 1, 1, "(a b c)", "x")
	if err := saveAdmission(d, &admission{Number: 5, Since: 100, Servers: []string{"A"}}); err != nil {
		t.Fatal(err)
	}
	if err := RecoverCluster(testConfig(), nil, d, d, d.snaps(t), addrTransport{}, configOf("a b")); err == nil {
		t.Error("a recovery without an FSM accepted two members")
	}
	if err := RecoverCluster(testConfig(), nil, d, d, d.snaps(t), addrTransport{}, configOf("a")); err != nil {
		t.Fatal(err)
	}
	if a, err := loadAdmission(d); err != nil || !a.MayVote(3) {
		t.Errorf("the recovered server still may not vote: %+v, %v", a, err)
	}

	d = newOffline()
	d.write(t, 1, 1, "(a b c)", "x")
	d.snapshot(t, 7, 1, "a b c", 1, "y")
	list, err := d.snaps(t).List()
	if err != nil {
		t.Fatal(err)
	}
	if err := (&snapshotRecord{items: recordItems{unrestoredItem(list[0].ID)}}).save(d); err != nil {
		t.Fatal(err)
	}
	before := d.whole(t)
	err = RecoverCluster(testConfig(), nil, d, d, d.snaps(t), addrTransport{}, configOf("a"))
	if err == nil || !strings.Contains(err.Error(), "wait until the snapshot is restored") || d.whole(t) != before {
		t.Errorf("with an unrestored snapshot, recovery returned %v; want a refusal that changes nothing", err)
	}
}

// RecoverCluster fails if it cannot read a record in the StableStore, instead of treating the
// record as absent.
func TestRecoverClusterWithUnreadableRecords(t *testing.T) {
	for _, key := range [][]byte{keyAdmission, keyUnrestored} {
		d := newOffline()
		d.write(t, 1, 1, "(a b c)", "x")
		stable := failingStable{d, string(key), errInjected}
		if err := RecoverCluster(testConfig(), nil, d, stable, d.snaps(t), addrTransport{}, configOf("a")); !errors.Is(err, errInjected) {
			t.Errorf("unreadable key %s: got error %v, want the injected one", key, err)
		}
	}
}
