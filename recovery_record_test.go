package raft

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// leftoverDisk is a stumblingDisk with a snapshot that can't be read during the recovery.
type leftoverDisk struct {
	*stumblingDisk
	unreadable string
	isHidden   bool // that snapshot is not even listed
}

func (d leftoverDisk) List() ([]*SnapshotMeta, error) {
	listed, err := d.stumblingDisk.List()
	return slices.DeleteFunc(listed, func(meta *SnapshotMeta) bool { return d.isHidden && meta.ID == d.unreadable }), err
}

func (d leftoverDisk) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	if id == d.unreadable {
		return nil, nil, syscall.ENOMEM
	}
	return d.stumblingDisk.Open(id)
}

// leftovers are what an earlier snapshot can leave on a server whose snapshot has the command a,
// and whose log ends with b, at 4@2. Each function returns the ID of the snapshot that the recovery
// can't read.
var leftovers = map[string]func(*stage, *snapshotRecord) string{
	"an unrestored snapshot": func(s *stage, record *snapshotRecord) string {
		meta := s.storeStraySnapshot(entryID{9, 3})
		record.ParseLines([]string{meta.ID})
		return meta.ID
	},
	"a snapshot that was being closed": func(s *stage, record *snapshotRecord) string {
		record.ParseLines([]string{"closing 9@3"})
		return s.storeStraySnapshot(entryID{9, 3}).ID
	},
	"a renamed snapshot": func(s *stage, record *snapshotRecord) string {
		record.ParseLines([]string{"former", "listed 9@3 former"})
		return s.storeStraySnapshot(entryID{9, 3}).ID
	},
	"a refused snapshot at the last entry": func(s *stage, record *snapshotRecord) string {
		s.node("n1").disk.hasRevocableSinks = true // so that the start deletes it
		record.ParseLines(refusalLines(s.storeStraySnapshot(entryID{4, 2})))
		return ""
	},
	"a refused snapshot, and a sink at the last entry": func(s *stage, record *snapshotRecord) string {
		record.ParseLines(append(refusalLines(s.storeStraySnapshot(entryID{9, 3})), "closing 4@2"))
		return ""
	},
}

func refusalLines(meta *SnapshotMeta) []string {
	return []string{meta.ID, "refused " + meta.ID, fmt.Sprintf("listed %v %s", lastEntryOf(meta), meta.ID)}
}

// storeStraySnapshot gives the stopped server n1 a snapshot with the old members.
func (s *stage) storeStraySnapshot(last entryID) *SnapshotMeta {
	n := s.node("n1")
	n.disk.numbers[string(keyCurrentTerm)] = last.term
	sink, err := createSnapshot(n.disk, last, configEntry{1, n.disk.snaps[0].meta.Configuration}, simTransport{n})
	must(s.t, err)
	_, err = io.WriteString(sink, "stray")
	must(s.t, errors.Join(err, sink.Close()))
	return &n.disk.snaps[len(n.disk.snaps)-1].meta
}

// stageWithLeftover returns a stage whose server n1 is stopped, and the disk for its recovery.
func stageWithLeftover(t *testing.T, leave func(*stage, *snapshotRecord) string) (*stage, leftoverDisk) {
	s := newStage(t).perform("cluster 3", "lead n1", "apply n1 a", "snapshot n1", "apply n1 b", "run", "crash n1", "cut n1")
	disk := s.node("n1").disk
	record, err := loadSnapshotRecord(disk)
	must(t, err)
	unreadable := leave(s, &record)
	must(t, record.save(disk))
	return s, leftoverDisk{&stumblingDisk{simDisk: disk}, unreadable, false}
}

var onlyN1 = Configuration{[]Server{{Voter, "n1", addrOf("n1")}}}

// Each call of the recovery fails in turn. If it returns nil all the same, or when it is repeated,
// the next two starts must use it.
func TestStartUsesTheRecoveryDespiteLeftovers(t *testing.T) {
	for name, leave := range leftovers {
		for _, hasFSM := range []bool{true, false} {
			for call, hasFailed := 1, true; hasFailed; call++ {
				s, d := stageWithLeftover(t, leave)
				n := s.node("n1")
				d.failIn, d.fail = call, func(string) error { return d.stumble() }
				attempt := func() error {
					var fsm FSM
					if hasFSM {
						fsm = stumblingJournal{new(journal), d.stumblingDisk}
					}
					return RecoverCluster(s.conf(n.id), fsm, d, d, d, simTransport{n}, onlyN1)
				}
				err := attempt()
				hasFailed, d.failIn = d.failIn <= 0, 0
				if err != nil {
					if again := attempt(); again != nil {
						t.Fatalf("%s, FSM %v, call %d (%v): the repetition fails: %v", name, hasFSM, call, err, again)
					}
				}
				must(t, n.start())
				if members := n.raft.configs.latest().config.Servers; len(members) != 1 {
					t.Fatalf("%s, FSM %v, call %d (%v): the server starts with %v", name, hasFSM, call, err, members)
				}
				s.perform("lead n1", "apply n1 c", "run", "crash n1")
				must(t, n.start())
				if s.perform("lead n1"); !slices.Equal(n.fsm.cmds, []string{"a", "b", "c"}) {
					t.Fatalf("%s, FSM %v, call %d (%v): the server has applied %v", name, hasFSM, call, err, n.fsm.cmds)
				}
			}
		}
	}
}

func TestStartPassesOverASnapshotThatWasHiddenFromTheRecovery(t *testing.T) {
	for _, fsm := range []FSM{new(journal), nil} {
		s, d := stageWithLeftover(t, leftovers["an unrestored snapshot"])
		n := s.node("n1")
		d.isHidden = true
		must(t, RecoverCluster(s.conf(n.id), fsm, d, d, d, simTransport{n}, onlyN1))
		must(t, n.start())
		if members := n.raft.configs.latest().config.Servers; len(members) != 1 {
			t.Errorf("FSM %v: the server starts with %v", fsm != nil, members)
		}
	}
}

// damagedJournal is an FSM and a store in which one snapshot's metadata can't be read.
type damagedJournal struct {
	*journal
	leftoverDisk
}

func (j damagedJournal) damaged() []*SnapshotMeta {
	meta, _, _ := j.simDisk.Open(j.unreadable)
	return []*SnapshotMeta{meta}
}

func TestStartRemembersAnUnrestoredSnapshotThatItCannotList(t *testing.T) {
	s, d := stageWithLeftover(t, leftovers["an unrestored snapshot"])
	d.isHidden = true
	s.newFSM = func(n *simNode) FSM { return damagedJournal{n.fsm, d} }
	s.perform("start n1", "run", "crash n1")
	s.newFSM = nil
	s.expect("last=4@2", "start n1", "status n1")
}

// The server would go on empty, and a later start would put the snapshot in place of its new log.
func TestStartRefusesWhileItsOnlySnapshotCannotBeRead(t *testing.T) {
	s, d := stageWithLeftover(t, leftovers["an unrestored snapshot"])
	d.isHidden, d.hasRevocableSinks, d.snaps, d.entries = true, true, d.snaps[1:], nil
	s.newFSM = func(n *simNode) FSM { return damagedJournal{n.fsm, d} }
	if err := s.node("n1").start(); !errors.Is(err, errOnlyCopy) {
		t.Fatalf("the start returns %v", err)
	}
	s.newFSM = nil
	s.expect("applied=[stray]", "start n1", "status n1")
}

// The log is behind the newest snapshot, so the older one is not tried.
func TestRecoveryKeepsItsTextIfASnapshotCannotBeRead(t *testing.T) {
	s, n := behind(t, new(journal), true)
	s.perform("wait 1s n1", "crash n3")
	d := leftoverDisk{&stumblingDisk{simDisk: n.disk}, n.disk.snaps[1].meta.ID, false}
	const want = "failed to restore any of the available snapshots: failed to load any existing snapshots: snapshot 2-7-2 can't be read"
	if err := RecoverCluster(s.conf(n.id), new(journal), d, d, d, nil, onlyN1); !strings.HasPrefix(fmt.Sprint(err), want) {
		t.Errorf("the recovery returns %v", err)
	}
}

// unopenedJournal is an FSM and a store in which one snapshot is listed, but can't be read.
type unopenedJournal struct {
	*journal
	leftoverDisk
}

// stageWithKeptState returns a stage whose stopped server n1 has NoSnapshotRestoreOnStart, its whole
// log, and one snapshot, which it may have restored before it crashed.
func stageWithKeptState(t *testing.T) (*stage, leftoverDisk) {
	s := newStage(t).perform("option trailing=10", "cluster 3", "lead n1", "apply n1 a", "snapshot n1", "apply n1 b", "run", "crash n1", "cut n1")
	d := leftoverDisk{&stumblingDisk{simDisk: s.node("n1").disk}, s.storeStraySnapshot(entryID{9, 3}).ID, false}
	d.snaps = d.snaps[1:]
	storeRecord(t, d, "", d.unreadable)
	conf := s.conf("n1")
	conf.NoSnapshotRestoreOnStart = true
	s.conf = func(ServerID) *Config { return conf }
	return s, d
}

func TestStartDoesNotReplayTheLogOntoAStateThatMayBeRestored(t *testing.T) {
	race.Synctest(t, testStartWithKeptState) // a start repeats a failing Open for seconds
}

func testStartWithKeptState(t *testing.T) {
	for name, faulty := range map[string]func(leftoverDisk) FSM{
		"the FSM fails":              func(leftoverDisk) FSM { return &durableFSM{refuses: 1} },
		"the state can't be read":    func(d leftoverDisk) FSM { return unopenedJournal{new(journal), d} },
		"the metadata can't be read": func(d leftoverDisk) FSM { d.isHidden = true; return damagedJournal{new(journal), d} },
	} {
		for _, hasPassed := range []bool{true, false} {
			s, d := stageWithKeptState(t)
			n := s.node("n1")
			s.newFSM = func(*simNode) FSM { return faulty(d) }
			if err := n.start(); !errors.Is(err, errMayBeRestored) {
				t.Errorf("%s: the start returns %v", name, err)
			} else if hasPassed {
				s.newFSM = nil
				s.expect("applied=[stray]", "start n1", "status n1")
			} else { // the operator follows the advice
				s.conf(n.id).NoSnapshotRestoreOnStart = false
				s.perform("start n1", "run", "crash n1")
				s.newFSM = nil
				s.expect("applied=[a b]", "start n1", "heal", "lead n2", "wait 1s n2", "status n1")
			}
		}
	}
}

// No attempt to use the snapshot has logged a cause, so the error names it.
func TestStartSaysThatTheStoreHasLostAnInterruptedSnapshot(t *testing.T) {
	s, n := keptFollower(t, new(durableFSM))
	n.holdFSM = true
	s.perform("deliver n1 n2 snapshot term=2 last=9@2 a", "crash n2")
	n.disk.snaps = nil
	if err := n.start(); !errors.Is(err, errMayBeRestored) || !strings.Contains(err.Error(), "has lost or hidden") {
		t.Errorf("the start returns %v", err)
	}
}

func TestRecoveryDoesNotReplayTheLogOntoAStateThatMayBeRestored(t *testing.T) {
	for _, fsm := range []FSM{new(journal), nil} {
		s, d := stageWithKeptState(t)
		d.isHidden = true
		err := RecoverCluster(s.conf("n1"), fsm, d, d, damagedJournal{leftoverDisk: d}, simTransport{s.node("n1")}, onlyN1)
		if !errors.Is(err, errMayBeRestored) {
			t.Errorf("FSM %v: the recovery returns %v", fsm != nil, err)
		}
		s.expect("applied=[stray]", "start n1", "status n1")
	}
}

// The refusal advises a recovery with an empty FSM and without the setting.
func TestRecoveryWorksOnceTheKeptStateIsGivenUp(t *testing.T) {
	s, d := stageWithKeptState(t)
	d.isHidden, s.conf("n1").NoSnapshotRestoreOnStart = true, false
	must(t, RecoverCluster(s.conf("n1"), new(journal), d, d, damagedJournal{leftoverDisk: d}, simTransport{s.node("n1")}, onlyN1))
	s.expect("applied=[a b]", "start n1", "status n1")
}

// Without a snapshot to go back to, a restart resets only an FSM that does not keep its state.
func TestFailedRollbackSaysWhenToEmptyTheFSM(t *testing.T) {
	for _, keepsState := range []bool{true, false} {
		s := newStage(t)
		conf := s.conf
		s.conf = func(id ServerID) *Config { c := conf(id); c.NoSnapshotRestoreOnStart = keepsState; return c }
		s.newFSM = func(*simNode) FSM { return &durableFSM{refuses: 1} }
		r := s.perform("cluster 1", "lead n1", "apply n1 a").node("n1").raft
		s.perform("restore n1 x")
		if r.failure == nil || strings.Contains(r.failure.Error(), "empty its state") != keepsState {
			t.Errorf("with NoSnapshotRestoreOnStart=%v the node stops with %v", keepsState, r.failure)
		}
	}
}

// forgetfulDisk is a store that lists no snapshot that ends at 4@2, and may not open one either.
type forgetfulDisk struct {
	leftoverDisk
	opensIt bool
}

func (d forgetfulDisk) List() ([]*SnapshotMeta, error) {
	listed, err := d.leftoverDisk.List()
	return slices.DeleteFunc(listed, func(meta *SnapshotMeta) bool { return meta.Index == 4 }), err
}

func (d forgetfulDisk) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := d.leftoverDisk.Open(id)
	if err == nil && meta.Index == 4 && !d.opensIt {
		return nil, nil, fs.ErrNotExist
	}
	return meta, state, err
}

func TestRecoveryKeepsTheLogIfTheStoreDropsItsSnapshot(t *testing.T) {
	s, d := stageWithLeftover(t, leftovers["an unrestored snapshot"])
	err := RecoverCluster(s.conf("n1"), new(journal), d, d, forgetfulDisk{d, false}, simTransport{s.node("n1")}, onlyN1)
	if last, _ := d.LastIndex(); err == nil || !strings.Contains(err.Error(), d.unreadable) || last != 4 {
		t.Errorf("the recovery returns %v, and the log ends at %d", err, last)
	}
}

func TestStartFindsARecoverysSnapshotThatAStrayHides(t *testing.T) {
	s, d := stageWithLeftover(t, leftovers["an unrestored snapshot"])
	snaps, trans, fsm := forgetfulDisk{d, true}, simTransport{s.node("n1")}, new(journal)
	must(t, RecoverCluster(s.conf("n1"), new(journal), d, d, snaps, trans, onlyN1))
	n, err := newNode(s.conf("n1"), fsm, d, d, snaps, trans)
	must(t, err)
	if members := n.configs.latest().config.Servers; len(members) != 1 || !slices.Equal(fsm.cmds, []string{"a", "b"}) {
		t.Errorf("the server starts with the members %v and the state %v", members, fsm.cmds)
	}
}

// A start after a crash during Persist goes on from that snapshot if the FSM keeps its state.
func TestUnfinishedSnapshotCanBeReplacedBeforeAnythingIsApplied(t *testing.T) {
	s := newStage(t).perform("cluster 3", "lead n1", "apply n1 a", "snapshot n1", "crash n1")
	n := s.node("n1")
	meta := n.disk.snaps[0].meta
	editSnapshotRecord(n.disk, func(items recordItems) recordItems { return append(items, failedByIDItem(lastEntryOf(&meta), meta.ID)) })
	conf := s.conf(n.id)
	conf.NoSnapshotRestoreOnStart = true
	s.conf = func(ServerID) *Config { return conf }
	must(t, n.start())
	if e := n.raft.fsm.snapshot(); e.err != nil {
		t.Errorf("the FSM takes no snapshot: %v", e.err)
	}
}

// The leader's snapshot of a state replacement is stored, but can't be read. An older snapshot has
// none of the entries since.
func TestRecoveryDoesNotFallBackBehindAStateReplacement(t *testing.T) {
	for _, fsm := range []FSM{new(journal), nil} {
		s, d := stageWithLeftover(t, func(s *stage, record *snapshotRecord) string {
			disk := s.node("n1").disk
			oldest, replacing := disk.snaps[0], s.storeStraySnapshot(entryID{7, 3})
			record.BaseID = s.storeStraySnapshot(entryID{9, 3}).ID
			record.ParseLines([]string{replacing.ID})
			record.history.replacedSnapshot, record.history.replacingSnapshot = entryID{9, 3}, entryID{7, 3}
			disk.snaps = slices.Insert(disk.snaps, 0, oldest)
			return replacing.ID
		})
		if err := RecoverCluster(s.conf("n1"), fsm, d, d, d, simTransport{s.node("n1")}, onlyN1); err == nil {
			t.Errorf("FSM %v: the recovery has succeeded", fsm != nil)
		}
	}
}

// A state replacement has begun, and the server's own snapshot is damaged for good.
func TestRecoveryWorksOnceTheSnapshotThatItNamesIsRemoved(t *testing.T) {
	for _, fsm := range []FSM{new(journal), nil} {
		s := newStage(t).perform("cluster 3", "deliver n1 n2 snapshot term=2 last=3@2 a", "deliver n1 n2 append term=2 prev=3@2 commit=3",
			"deliver n1 n2 snapshot term=3 last=9@3 own", "deliver n3 n2 append term=4 prev=9@4 commit=9",
			"deliver n3 n2 snapshot term=4 last=5@2 older", "deliver n3 n2 snapshot term=4 last=5@2 older", "cut n2", "crash n2")
		n := s.node("n2")
		d, alone := n.disk, Configuration{[]Server{{Voter, n.id, n.addr}}}
		damaged := leftoverDisk{&stumblingDisk{simDisk: d}, d.snaps[1].meta.ID, false}
		if err := RecoverCluster(s.conf(n.id), fsm, d, d, damaged, simTransport{n}, alone); err == nil || !strings.Contains(err.Error(), damaged.unreadable) {
			t.Fatalf("FSM %v: the recovery returns %v", fsm != nil, err)
		}
		d.snaps = d.snaps[:1]
		must(t, RecoverCluster(s.conf(n.id), fsm, d, d, d, simTransport{n}, alone))
		s.expect("applied=[a]", "start n2", "lead n2", "status n2")
	}
}

// stageReceivingItsOwnSnapshot returns a stage whose stopped server n1 was closing a second copy of
// its current snapshot, which ends at 9@3, beyond its log.
func stageReceivingItsOwnSnapshot(t *testing.T) (*stage, leftoverDisk) {
	return stageWithLeftover(t, func(s *stage, record *snapshotRecord) string {
		disk := s.node("n1").disk
		oldest := disk.snaps[0]
		record.BaseID = s.storeStraySnapshot(entryID{9, 3}).ID
		record.ParseLines([]string{"closing 9@3"})
		disk.snaps = slices.Insert(disk.snaps, 0, oldest)
		return record.BaseID
	})
}

func TestNothingFallsBackBehindTheCurrentSnapshotWhileACopyIsClosed(t *testing.T) {
	t.Parallel() // the start waits between its attempts to open the snapshot
	for name, attempt := range map[string]func(*Config, leftoverDisk, Transport) error{
		"a recovery": func(conf *Config, d leftoverDisk, trans Transport) error {
			return RecoverCluster(conf, new(journal), d, d, d, trans, onlyN1)
		},
		"a recovery without an FSM": func(conf *Config, d leftoverDisk, trans Transport) error {
			return RecoverCluster(conf, nil, d, d, d, trans, onlyN1)
		},
		"a start": func(conf *Config, d leftoverDisk, trans Transport) error {
			_, err := newNode(conf, new(journal), d, d, d, trans)
			return err
		},
	} {
		s, d := stageReceivingItsOwnSnapshot(t)
		if err := attempt(s.conf("n1"), d, simTransport{s.node("n1")}); !errors.Is(err, syscall.ENOMEM) {
			t.Errorf("%s returns %v", name, err)
		}
	}
}

// The server was idle, so its own snapshot has the last entry of the recovery's, and the lost members.
func TestNothingFallsBackToTheMembersFromBeforeARecovery(t *testing.T) {
	for _, isMetadataDamaged := range []bool{false, true} {
		s := newStage(t).perform("cluster 3", "lead n1", "apply n1 a", "snapshot n1", "crash n1", "cut n1")
		n := s.node("n1")
		conf, trans := s.conf(n.id), simTransport{n}
		must(t, RecoverCluster(conf, new(journal), n.disk, n.disk, n.disk, trans, onlyN1))
		d := leftoverDisk{&stumblingDisk{simDisk: n.disk}, optionalSnapshotRecord(n.disk).BaseID, isMetadataDamaged}
		var snaps SnapshotStore = d
		if isMetadataDamaged {
			snaps = damagedJournal{leftoverDisk: d}
		}
		if _, err := newNode(conf, new(journal), d, d, snaps, trans); err == nil {
			t.Errorf("damaged metadata %v: the server starts", isMetadataDamaged)
		}
		if members, err := GetConfiguration(conf, nil, d, d, snaps, trans); err == nil {
			t.Errorf("damaged metadata %v: GetConfiguration returns %v", isMetadataDamaged, members)
		}
		// Another recovery may use the old snapshot, and its entry then has the members.
		must(t, RecoverCluster(conf, nil, d, d, snaps, trans, onlyN1))
		if members, err := GetConfiguration(conf, nil, d, d, snaps, trans); err != nil || len(members.Servers) != 1 {
			t.Errorf("damaged metadata %v: after a second recovery, GetConfiguration returns %v, %v", isMetadataDamaged, members, err)
		}
	}
}

func TestStartFallsBackBehindARecoveryThatHasKeptTheMembers(t *testing.T) {
	s := newStage(t).perform("cluster 3", "lead n1", "apply n1 a", "snapshot n1", "crash n1")
	n := s.node("n1")
	members := n.disk.snaps[0].meta.Configuration.Clone()
	slices.Reverse(members.Servers)
	must(t, RecoverCluster(s.conf(n.id), new(journal), n.disk, n.disk, n.disk, simTransport{n}, members))
	d := leftoverDisk{&stumblingDisk{simDisk: n.disk}, optionalSnapshotRecord(n.disk).BaseID, true}
	s.newFSM = func(n *simNode) FSM { return damagedJournal{n.fsm, d} }
	s.expect("applied=[a]", "start n1", "status n1")
}

// A start has deleted the stray. By its last entry, a later copy would be taken for it.
func TestStoreThatEmbedsAFileStoreKnowsItsStraysByID(t *testing.T) {
	files, err := NewFileSnapshotStoreWithLogger(t.TempDir(), 2, hclog.NewNullLogger())
	must(t, err)
	store := NewInmemStore()
	storeRecord(t, store, "", "listed 9@3 deleted", "deleted", "refused deleted")
	n, err := newNode(testConfig(), new(journal), store, store, struct{ *FileSnapshotStore }{files}, addrTransport{})
	if must(t, err); len(n.base.record.Strays) > 0 {
		t.Errorf("the record keeps %v", n.base.record.Strays)
	}
}
