package raft

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"unicode/utf16"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file tests the ways in which an operator replaces a cluster's members or state: the files of
// peers for a recovery, and Raft.Restore with its rollbacks and syncs.

func TestPeersJSONGolden(t *testing.T) {
	var cases []struct {
		Name           string
		Content        string
		ReadConfigJSON Configuration
		ReadPeersJSON  Configuration
		ConfigError    string `json:"ReadConfigJSON_error"`
		PeersError     string `json:"ReadPeersJSON_error"`
	}
	loadGolden(t, "disk/peers-cases.json", &cases)
	if len(cases) == 0 {
		t.Fatal("peers-cases.json has no test cases")
	}
	for _, tt := range cases {
		path := filepath.Join(t.TempDir(), "peers.json")
		if err := os.WriteFile(path, []byte(tt.Content), 0o600); err != nil {
			t.Fatal(err)
		}
		check := func(what string, read func(string) (Configuration, error), want Configuration, wantErr string) {
			got, err := read(path)
			text := ""
			if err != nil {
				text = err.Error()
			}
			// The error messages of encoding/json vary with the Go version, and this library
			// prefixes each error with the file name and the line number.
			if text != wantErr && !(wantErr != "" && (strings.HasSuffix(text, wantErr) || strings.HasPrefix(wantErr, "json:") && err != nil)) {
				t.Errorf("%s: %s returned error %q, want %q", tt.Name, what, text, wantErr)
			}
			if !reflect.DeepEqual(got, want) {
				t.Errorf("%s: %s returned %v, want %v", tt.Name, what, got, want)
			}
		}
		check("ReadConfigJSON", ReadConfigJSON, tt.ReadConfigJSON, tt.ConfigError)
		check("ReadPeersJSON", ReadPeersJSON, tt.ReadPeersJSON, tt.PeersError)
	}
}

func TestPeersJSONFiles(t *testing.T) {
	c, err := ReadConfigJSON(goldenPath("disk/peers.json"))
	if err != nil || len(c.Servers) != 3 || c.Servers[2].Suffrage != Nonvoter {
		t.Errorf("peers.json: %v, %v", c, err)
	}
	c, err = ReadPeersJSON(goldenPath("disk/peers-legacy.json"))
	if err != nil || len(c.Servers) != 3 || c.Servers[0].ID != "10.0.0.1:8300" {
		t.Errorf("peers-legacy.json: %v, %v", c, err)
	}
	if _, err := ReadConfigJSON(goldenPath("none")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
}

// Any content of a peers.json file yields either a valid configuration or an error.
func FuzzPeersJSON(f *testing.F) {
	var cases []struct{ Content string }
	if err := json.Unmarshal(readFile(f, goldenPath("disk/peers-cases.json")), &cases); err != nil {
		f.Fatal(err)
	}
	for _, c := range cases {
		f.Add([]byte(c.Content))
	}
	f.Add(readFile(f, goldenPath("disk/peers.json")))
	f.Add(readFile(f, goldenPath("disk/peers-legacy.json")))
	path := filepath.Join(f.TempDir(), "peers.json")
	f.Fuzz(func(t *testing.T, b []byte) {
		must(t, os.WriteFile(path, b, 0o600))
		for name, read := range map[string]func(string) (Configuration, error){"ReadPeersJSON": ReadPeersJSON, "ReadConfigJSON": ReadConfigJSON} {
			c, err := read(path)
			if err == nil {
				err = checkConfiguration(c)
			} else if len(c.Servers) > 0 || err.Error() == "" {
				t.Errorf("%s of %q returned %v with error %q, want no servers and an error text", name, b, c, err)
				continue
			} else {
				continue
			}
			if err != nil {
				t.Errorf("%s of %q returned an invalid configuration: %v", name, b, err)
			}
		}
	})
}

// ReadConfigJSON accepts files as Windows editors save them: with a byte-order mark, in UTF-16, and
// with CRLF.
func TestPeersJSONOfWindows(t *testing.T) {
	const text = "[\r\n {\"id\": \"n\u00f61\", \"address\": \"10.0.0.1:8300\"}\r\n]\r\n"
	utf16le := func(s string) (b []byte) {
		for _, u := range utf16.Encode([]rune(s)) {
			b = binary.LittleEndian.AppendUint16(b, u)
		}
		return b
	}
	for name, content := range map[string][]byte{
		"UTF-8": []byte(text), "UTF-8 with a mark": []byte("\ufeff" + text), "UTF-16 with a mark": utf16le("\ufeff" + text), "UTF-16": utf16le(text),
	} {
		path := filepath.Join(t.TempDir(), "peers.json")
		must(t, os.WriteFile(path, content, 0o600))
		c, err := ReadConfigJSON(path)
		if err != nil || len(c.Servers) != 1 || c.Servers[0].ID != "n\u00f61" {
			t.Errorf("the file in %s was read as %v, error %v", name, c, err)
		}
	}
}

// The error for a mistake in peers.json names the file, the line and the problem.
func TestPeersJSONMistakes(t *testing.T) {
	const good = "[\n{\"id\": \"a\", \"address\": \"a:1\"},\n"
	for _, tt := range []struct{ content, want string }{
		{good + "{\"id\": \"b\", \"address\": \"b:1\"},\n]", "line 4: "},
		{good + "{\"id\": \"b\" \"address\": \"b:1\"}\n]", "line 3: "},
		{good + "{\"id\": \"a\", \"address\": \"b:1\"}\n]", "line 3: found duplicate ID in configuration: a"},
		{good + "{\"id\": \"b\", \"adress\": \"b:1\"}\n]", "line 3: empty address in configuration: {Voter b }; the valid keys are id, address and non_voter, but this server has \"adress\""},
		{good + "{\"id\": 2, \"address\": \"b:1\"}\n]", "line 3: "},
		{good + "{\"id\": \"b\", \"address\": \"b:1\", \"nonvoter\": true}\n]", "line 3: \"nonvoter\" is not a known key"},
		{good + `{"id": "b", "address": "b:1", "Suffrage": "Nonvoter"}]`, `line 3: "Suffrage" is not a known key`},
		{good + `{"id": "b", "address": "b:1", "Suffrage": 1}]`, `line 3: "Suffrage" is not a known key`},
		{good + `{"id": "b", "address": "b:1", "voter": false}]`, `line 3: "voter" is not a known key`},
		{good + `{"id": "b", "address": "b:1"}],` + "\n" + `{"id": "c", "address": "c:1"}]`, "line 4: the text after the closing ]"},
		{good + `{"id": "b", "address": "b:1", "id": "c", "address": "c:1"}]`, `line 3: one server has "id" twice`},
		{good + `{“id”: “b”}]`, "the file contains the non-ASCII character U+201C '“'"},
		{good + "{\"id\":\u00a0\"b\"}]", "the file contains the non-ASCII character U+00A0"},
		{`{"servers": []}`, "the file must be an array"},
		{"", "the file must be an array"},
		{"[\"a:1\"]", "each server must be an object"},
		{good, "line 3: the file must be an array"},
		{"[{\"id\": \"a\", \"address\": \"a:1\", \"non_voter\": true}]", "peers.json: need at least one voter"},
	} {
		path := filepath.Join(t.TempDir(), "peers.json")
		must(t, os.WriteFile(path, []byte(tt.content), 0o600))
		if _, err := ReadConfigJSON(path); err == nil || !strings.Contains(err.Error(), tt.want) || !strings.HasPrefix(err.Error(), path) {
			t.Errorf("the file\n%s\ngave error %v, want %s", tt.content, err, tt.want)
		}
	}
}

// Extra fields and trailing text are accepted if they do not change the meaning of the file.
func TestPeersJSONHarmlessExtras(t *testing.T) {
	path := filepath.Join(t.TempDir(), "peers.json")
	must(t, os.WriteFile(path, []byte(`[{"id": "a", "address": "A", "voter": true, "suffrage": "Voter"},
		{"id": "b", "address": "B", "voter": false, "non_voter": true}]
		EOF`), 0o600))
	if c, err := ReadConfigJSON(path); err != nil || memberText(c) != "a b-" {
		t.Errorf("got configuration %v and error %v, want voter a and non-voter b", c, err)
	}
}

// The largest allowed configuration can be read, encoded and decoded. One more server is refused,
// whether it comes from a file, a membership change or a bootstrap.
func TestLargestConfiguration(t *testing.T) {
	need.Slow(t)
	const most = 1 << 16
	var addresses []string
	for i := range most {
		addresses = append(addresses, fmt.Sprint("h", i))
	}
	read := func(content any) (Configuration, error) {
		text, err := json.MarshalIndent(content, "", "")
		path := filepath.Join(t.TempDir(), "peers.json")
		must(t, errors.Join(err, os.WriteFile(path, text, 0o600)))
		return ReadPeersJSON(path)
	}
	c, err := read(addresses)
	must(t, err)
	_, err = decodeConfiguration(EncodeConfiguration(c))
	must(t, err)

	_, fromFile := read(append(addresses, "more"))
	_, byChange := nextConfiguration(c, 1, membershipChange{AddNonvoter, "more", "more", 0})
	for _, err := range []error{fromFile, byChange, checkNewConfiguration(Configuration{append(c.Servers, Server{Voter, "more", "more"})})} {
		if !strings.Contains(fmt.Sprint(err), "at most 65536 servers") {
			t.Errorf("one server too many: %.200v", err)
		}
	}
	// A quadratic search for duplicates would make this check time out.
	if _, err := read(append(addresses[:most-1], "h0")); !strings.Contains(fmt.Sprint(err), "line 65537: found duplicate ID") {
		t.Errorf("the last server repeats the first: %.200v", err)
	}
	for size, want := range map[int]string{1 << 20: "a server's JSON object has", 16 << 20: "more than 16 MiB"} {
		if _, err := read([]string{strings.Repeat("h", size)}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("an address of %d bytes: %.200v", size, err)
		}
	}
}

// stumblingDisk fails a single call, the failIn-th from now.
type stumblingDisk struct {
	*simDisk
	failIn int
}

func (d *stumblingDisk) stumble() error {
	if d.failIn--; d.failIn == 0 {
		return syscall.EIO
	}
	return nil
}

func (d *stumblingDisk) GetLog(i uint64, l *Log) error {
	if err := d.stumble(); err != nil {
		return err
	}
	return d.simDisk.GetLog(i, l)
}

func (d *stumblingDisk) FirstIndex() (uint64, error) {
	if err := d.stumble(); err != nil {
		return 0, err
	}
	return d.simDisk.FirstIndex()
}

func (d *stumblingDisk) LastIndex() (uint64, error) {
	if err := d.stumble(); err != nil {
		return 0, err
	}
	return d.simDisk.LastIndex()
}

func (d *stumblingDisk) Get(k []byte) ([]byte, error) {
	if err := d.stumble(); err != nil {
		return nil, err
	}
	return d.simDisk.Get(k)
}

func (d *stumblingDisk) GetUint64(k []byte) (uint64, error) {
	if err := d.stumble(); err != nil {
		return 0, err
	}
	return d.simDisk.GetUint64(k)
}

func (d *stumblingDisk) List() ([]*SnapshotMeta, error) {
	if err := d.stumble(); err != nil {
		return nil, err
	}
	return d.simDisk.List()
}

// stumblingJournal is an FSM whose Snapshot counts as a call of the disk. It leaves the sink open.
type stumblingJournal struct {
	*journal
	disk *stumblingDisk
}

func (j stumblingJournal) Snapshot() (FSMSnapshot, error) { return j, j.disk.stumble() }

func (j stumblingJournal) Persist(sink SnapshotSink) error {
	_, err := fmt.Fprint(sink, strings.Join(j.cmds, "\n"))
	return err
}

func (stumblingJournal) Release() {}

// Each read and write of a recovery fails in turn. The recovery either works all the same, or
// reports the cause and works when it is repeated.
func TestRecoverySurvivesEachFailedCall(t *testing.T) {
	noFSM := func(*stumblingDisk) FSM { return nil }
	alone := []Server{{Voter, "n1", addrOf("n1")}}
	for _, tt := range []struct {
		name    string
		newFSM  func(*stumblingDisk) FSM
		servers []Server
		last    string
	}{
		{"with an FSM", func(d *stumblingDisk) FSM { return stumblingJournal{new(journal), d} }, append(alone, Server{Nonvoter, "n4", addrOf("n4")}), "run"},
		{"in the log", noFSM, alone, "run"},
		{"in an empty log", noFSM, alone, "snapshot n1"},
		{"in a disputed log", noFSM, alone, "deliver n3 n1 append term=5 prev=3@2 4@5"},
	} {
		for call, hasFailed := 1, true; hasFailed; call++ {
			s := newStage(t).perform("option clusterid=on", "cluster 3", "lead n1", "apply n1 a", "snapshot n1", "apply n1 b", tt.last, "crash n1", "cut n1")
			n := s.node("n1")
			d := &stumblingDisk{n.disk, call}
			d.fail = func(string) error { return d.stumble() }
			attempt := func() error {
				return RecoverCluster(s.conf(n.id), tt.newFSM(d), d, d, d, simTransport{n}, Configuration{tt.servers})
			}
			err := attempt()
			hasFailed, d.failIn = d.failIn <= 0, 0
			if err != nil {
				if !errors.Is(err, syscall.EIO) {
					t.Errorf("%s, call %d: the error hides its cause: %v", tt.name, call, err)
				}
				must(t, attempt())
			}
			must(t, n.start())
			s.perform("lead n1", "apply n1 c")
			if !slices.Equal(n.fsm.cmds, []string{"a", "b", "c"}) || n.raft.hardState.term < recoveryTermJump {
				t.Errorf("%s, call %d (%v): the server has applied %v in term %d", tt.name, call, err, n.fsm.cmds, n.raft.hardState.term)
			}
		}
	}
}

// pickyJournal refuses all snapshots while isRefusing is set.
type pickyJournal struct {
	*journal
	isRefusing *bool
}

func (j pickyJournal) Restore(rc io.ReadCloser) error {
	if *j.isRefusing {
		return errors.New("the FSM refuses")
	}
	return j.journal.Restore(rc)
}

// beginStateReplacement gives n2 the unconfirmed base 9@3, and then the older snapshot of the next
// leader.
func (s *stage) beginStateReplacement() *stage {
	const older = "deliver n3 n2 snapshot term=4 last=5@2 older"
	s.perform("cluster 3", "deliver n1 n2 snapshot term=3 last=9@3 own", "deliver n3 n2 append term=4 prev=9@4", older, older)
	if s.node("n2").raft.historyGuard.stateReplacement == nil {
		s.t.Fatalf("no state replacement has begun:\n%s", &s.log)
	}
	return s
}

const completeReplacement = "deliver n3 n2 append term=4 prev=5@2 6@4"

func TestFailedStateReplacementReturnsToTheFormerBase(t *testing.T) {
	for _, fault := range []string{"fail n2 close enospc", "fail n2 set eio", "fail n2 store enospc", "FSM"} {
		t.Run(fault, func(t *testing.T) {
			s, isRefusing := newStage(t), false
			s.newFSM = func(n *simNode) FSM { return pickyJournal{n.fsm, &isRefusing} }
			s.beginStateReplacement()
			if isRefusing = fault == "FSM"; !isRefusing {
				s.perform(fault)
			}
			s.expect("n2→n3 error: ", completeReplacement)
			if n := s.node("n2").raft; n != nil && n.log.last != (entryID{9, 3}) {
				t.Errorf("the log ends at %v, want the former base", n.log.last)
			}
			isRefusing = false
			s.expect("last=9@3 durable=9 commit=9 applied=[own]", "crash n2", "fail n2 set ok", "start n2", "status n2")
		})
	}
}

func TestSnapshotOlderThanReplacedBaseIsRefused(t *testing.T) {
	s := newStage(t).beginStateReplacement()
	s.expect("ok term=4 last=6", completeReplacement)
	s.expect("last=6@4 durable=6 commit=5 applied=[older]", "deliver n1 n2 snapshot term=5 last=8@2 x", "status n2")
	s.expect("applied=[y]", "deliver n1 n2 snapshot term=5 last=12@5 y", "status n2")
}

// At the next start a second such snapshot would be mistaken for a recovery (R43).
func TestSoleVoterThatFollowedDoesNotRepeatItsSnapshot(t *testing.T) {
	s := newStage(t).perform("cluster 1", "deliver n2 n1 snapshot term=3 last=9@3 a", "deliver n2 n1 append term=3 prev=9@3 commit=9")
	s.expect(ErrNothingNewToSnapshot.Error(), "snapshot n1", "results")
	s.expect("n1 Follower  term=3", "crash n1", "start n1", "timeout n1", "status n1")
}

func TestOnlyAnotherSnapshotEndsAStateReplacement(t *testing.T) {
	s := newStage(t).beginStateReplacement()
	s.expect("last=5@2", "deliver n3 n2 snapshot term=4 last=5@2 older", "status n2")
	s.expect("last=9@3 durable=9 commit=9 applied=[own]", "deliver n3 n2 snapshot term=4 last=7@4 newer", "status n2")
	s.expect("applied=[newer]", "deliver n3 n2 snapshot term=4 last=7@4 newer", "status n2")
}

func TestUnprovenEntriesGiveWayToASnapshot(t *testing.T) {
	s := newStage(t).perform("cluster 3", "deliver n1 n2 append term=5 prev=1@1 2@2,3@2 commit=3")
	s.expect("applied=[x]", "deliver n1 n2 snapshot term=5 last=3@4 x", "status n2")
}

var errForeignState = errors.New("the state of another service")

// choosyFSM refuses snapshots that begin with a given prefix. It never applies an entry twice, so
// tests can also use it as an FSM that keeps its state on disk.
type choosyFSM struct {
	journal
	last     entryID
	refuses  string
	discards bool // If set, the FSM erases its state before it refuses a snapshot.
}

func (f *choosyFSM) Apply(e *Log) any {
	if e.Index <= f.last.index {
		return nil
	}
	f.last = idOf(e)
	return f.journal.Apply(e)
}

func (f *choosyFSM) Restore(rc io.ReadCloser) error {
	var next journal
	if err := next.Restore(rc); err != nil {
		return err
	}
	if strings.HasPrefix(strings.Join(next.cmds, ""), f.refuses) {
		if f.discards {
			f.cmds, f.last = nil, entryID{}
		}
		return errForeignState
	}
	f.journal, f.last = next, entryID{}
	return nil
}

type choosyDurableFSM struct{ *choosyFSM }

func (f choosyDurableFSM) LastDurable() (uint64, uint64, error) {
	return f.last.index, f.last.term, nil
}

func (f choosyDurableFSM) RestoreAt(rc io.ReadCloser, index, term uint64) error {
	err := f.Restore(rc)
	if err == nil {
		f.last = entryID{index, term}
	}
	return err
}

// rollbackStage is a cluster whose leader n1 has a choosyFSM, and has applied "a".
type rollbackStage struct {
	*stage
	n1  *simNode
	fsm *choosyFSM
}

var choosyKinds = []string{"memory", "NoSnapshotRestoreOnStart", "durable", "durable and atomic"}

func newRollbackStage(t *testing.T, servers int, kind string) *rollbackStage {
	s := &rollbackStage{stage: newStage(t), fsm: &choosyFSM{refuses: "foreign", discards: kind != "durable and atomic"}}
	s.newFSM = func(n *simNode) FSM {
		n.disk.hasRevocableSinks = true
		switch {
		case n.id != "n1":
			return n.fsm
		case strings.HasPrefix(kind, "durable"):
			return choosyDurableFSM{s.fsm}
		case kind == "memory":
			s.fsm.cmds, s.fsm.last = nil, entryID{}
		}
		return s.fsm
	}
	conf := s.conf
	s.conf = func(id ServerID) *Config {
		c := conf(id)
		c.NoSnapshotRestoreOnStart = id == "n1" && kind == "NoSnapshotRestoreOnStart"
		return c
	}
	s.play("option leases=on", fmt.Sprint("cluster ", servers), "lead n1", "apply n1 a", "run")
	s.n1 = s.node("n1")
	return s
}

func (s *rollbackStage) play(commands ...string) {
	for _, c := range commands {
		s.do(strings.Fields(c))
	}
}

func (s *rollbackStage) restore(state string) *restoreCall {
	u := &restoreCall{meta: &SnapshotMeta{Size: int64(len(state))}, reader: strings.NewReader(state), aboveIndex: 1000, savesOldState: true}
	u.future.init()
	s.n1.step(u)
	return u
}

func (s *rollbackStage) expect(cmds ...string) {
	s.t.Helper()
	if s.n1.raft == nil || !slices.Equal(s.fsm.cmds, cmds) {
		s.t.Fatalf("n1 runs: %t; it has %q, want %q\n%s", s.n1.raft != nil, s.fsm.cmds, cmds, &s.log)
	}
}

func (s *rollbackStage) expectRefused(u *restoreCall, noEffect bool) {
	s.t.Helper()
	if _, err := u.future.completed(); !errors.Is(err, errForeignState) || errors.Is(err, ErrNoEffect) != noEffect {
		s.t.Fatalf("Restore: %v, want the FSM's error, without effect: %t", err, noEffect)
	}
}

// While the FSM refuses a snapshot from Raft.Restore and is rolled back, clients write and read at
// every step. All of these calls succeed, and the applied index never decreases.
func TestRollback(t *testing.T) {
	for _, kind := range choosyKinds {
		for _, servers := range []int{1, 3} {
			t.Run(fmt.Sprint(kind, "/", servers), func(t *testing.T) {
				s := newRollbackStage(t, servers, kind)
				u, want, r := s.restore("foreign"), []string{"a"}, s.n1.raft
				var writes []*logFuture
				reads := 0
				for applied := r.appliedIndex(); !u.future.set.Load() && len(writes) < 1000; applied = r.appliedIndex() {
					want = append(want, fmt.Sprint(len(want)))
					writes = append(writes, s.n1.apply(want[len(want)-1]))
					s.tick()
					if r.appliedIndex() < applied {
						t.Fatalf("the applied index went from %d to %d", applied, r.appliedIndex())
					}
					s.n1.read(func(_ uint64, err error) { must(t, err); reads++ })
				}
				s.play("run")
				s.expectRefused(u, true)
				s.expect(want...)
				for _, f := range writes {
					if done, err := f.completed(); !done || err != nil || reads != len(writes) {
						t.Fatalf("write %s: %t, %v; %d of %d reads", f.log.Data, done, err, reads, len(writes))
					}
				}
				s.restore("good")
				s.play("run", "apply n1 b", "run")
				s.expect("good", "b")
			})
		}
	}
}

// An earlier write is committed at any step of a restore that the FSM refuses. The rollback never
// takes that write back once it is applied.
func TestRollbackKeepsLateCommit(t *testing.T) {
	for steps, more := 0, true; more; steps++ {
		s := newRollbackStage(t, 3, "memory")
		s.play("hold n2", "hold n3", "apply n1 b", "run")
		u, r := s.restore("foreign"), s.n1.raft
		s.play(fmt.Sprint("run ", steps))
		more = len(s.queue) > 0
		s.play("release n2", "release n3")
		for applied := r.appliedIndex(); s.tick(); applied = r.appliedIndex() {
			if r.appliedIndex() < applied {
				t.Fatalf("with a commit after %d steps, the applied index went from %d to %d", steps, applied, r.appliedIndex())
			}
		}
		s.expectRefused(u, true)
		s.expect("a", "b")
	}
}

// During a rollback the FSM may be empty. Reads, lease reads and snapshots must not see that empty
// state.
func TestRollbackHidesTheEmptyFSM(t *testing.T) {
	s := newRollbackStage(t, 1, "memory")
	s.restore("foreign")
	for len(s.fsm.cmds) > 0 && s.tick() {
	}
	if _, ok := s.n1.raft.leasedIndex(s.n1.clock); ok {
		t.Error("the leader reads by its lease")
	}
	var read []string
	s.n1.read(func(uint64, error) { read = s.fsm.cmds })
	snapshot := s.n1.snapshot()
	if s.n1.raft.snapshotSchedule.isTaking {
		t.Error("a snapshot has begun")
	}
	s.play("run")
	if done, err := snapshot.completed(); !done || err != nil || len(read) != 1 {
		t.Errorf("read %q; snapshot: %t, %v", read, done, err)
	}
}

// The FSM refuses a restore, and a crash or a change of leader interrupts the process at an
// arbitrary step. The cluster keeps its state. The refused snapshot is not restored later either,
// even if the FSM would accept it by then.
func TestRollbackInterrupted(t *testing.T) {
	for _, tt := range []struct {
		name    string
		servers int
		fault   []string
		leader  string
	}{
		{"crash of the only server", 1, []string{"crash n1", "start n1"}, "n1"},
		{"crash", 3, []string{"crash n1", "start n1"}, "n2"},
		{"deposed", 3, []string{"deliver n2 n1 beat term=3"}, "n2"},
	} {
		for _, kind := range choosyKinds {
			t.Run(tt.name+"/"+kind, func(t *testing.T) {
				for steps, more := 0, true; more; steps++ {
					s := newRollbackStage(t, tt.servers, kind)
					s.restore("foreign")
					s.play(fmt.Sprint("run ", steps))
					more = len(s.queue) > 0
					s.play(tt.fault...)
					s.play("lead "+tt.leader, "apply "+tt.leader+" b", "wait 2s "+tt.leader)
					s.expect("a", "b")
					s.fsm.refuses = "nothing"
					s.play("crash n1", "start n1", "lead n1")
					s.expect("a", "b")
				}
			})
		}
	}
}

// If the node cannot take a snapshot of the FSM before a restore, the rollback rebuilds the FSM's
// state from the previous snapshot and the log.
func TestRollbackWithoutFreshSnapshot(t *testing.T) {
	for _, fault := range []string{"fails", "hangs"} {
		s := newRollbackStage(t, 1, "memory")
		s.play("snapshot n1", "run", "apply n1 b", "run")
		s.n1.raft.snapshotSchedule.isTaking = fault == "hangs"
		u := s.restore("foreign")
		s.play("run 1", "fail n1 create enospc", "run", "wait 11m", "tick n1", "run")
		s.expectRefused(u, true)
		s.expect("a", "b")
	}
}

// If a rollback fails, the node stops, and does not claim that the restore had no effect. The node
// recovers at its next start.
func TestRollbackFails(t *testing.T) {
	for name, fault := range map[string]func(*rollbackStage){
		"third-party store":    func(s *rollbackStage) { s.n1.disk.hasRevocableSinks = false },
		"removal fails":        func(s *rollbackStage) { s.tick(); s.n1.disk.hasRevocableSinks = false },
		"no snapshot":          func(s *rollbackStage) { s.play("run 1", "fail n1 create enospc") },
		"own state is refused": func(s *rollbackStage) { s.fsm.refuses = "" },
	} {
		for _, kind := range choosyKinds[:3] {
			t.Run(name+"/"+kind, func(t *testing.T) {
				s := newRollbackStage(t, 1, kind)
				u := s.restore("foreign")
				fault(s)
				s.play("run")
				if s.expectRefused(u, false); s.n1.raft != nil {
					t.Fatal("n1 has not stopped")
				}
				s.fsm.refuses = "foreign"
				s.play("start n1", "lead n1")
				s.expect("a")
			})
		}
	}
}

// If a DurableFSM is ahead of the newest snapshot after a restart, the server can take a new
// snapshot even though no entry has been applied since the restart. Otherwise Backup would fall
// back to the old snapshot.
func TestDurableStateIsNewAfterRestart(t *testing.T) {
	s := newRollbackStage(t, 1, "durable")
	s.play("snapshot n1", "run", "apply n1 b", "run", "crash n1", "start n1")
	f := s.n1.snapshot()
	s.play("run")
	if done, err := f.completed(); !done || err != nil {
		t.Errorf("Snapshot is done: %t, error %v; want success", done, err)
	}
}

// A start removes the snapshots that the FSM has refused, and keeps those that it has merely not
// restored yet.
func TestStartRemovesRefusedSnapshots(t *testing.T) {
	store, err := NewFileSnapshotStore(t.TempDir(), 3, io.Discard)
	must(t, err)
	var ids []string
	for index := range uint64(2) {
		sink, err := store.Create(1, index+1, 1, Configuration{}, 0, simTransport{})
		must(t, err)
		must(t, sink.Close())
		ids = append(ids, sink.ID())
	}
	removeRefused(store, recordItems{unrestoredItem(ids[0]), refusedItem(ids[1])})
	if left, err := store.List(); err != nil || len(left) != 1 || left[0].ID != ids[0] {
		t.Errorf("the store has %d snapshots (%v), want only %s", len(left), err, ids[0])
	}
}

// An FSM without a usable state applies nothing, so RestoreBackup must not wait for it to catch up.
func TestRestoreBackupDoesNotWaitForAnUnusableFSM(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leadership
	sink, err := createSnapshot(NewInmemSnapshotStore(), entryID{100, l.term}, l.node.configs.latest(), l.node.trans)
	must(t, err)
	call := &restoreCall{sink: sink, savesOldState: true}
	l.node.fsmWork.unusableErr, l.node.commit = errBrokenFSM, l.node.appliedIndex()+1
	if l.node.saveOldState(call); call.savingOldStateSince.IsZero() {
		t.Error("the restore waits for the FSM to apply the committed entries")
	}
}

// A snapshot is synced in small pieces for the sake of the log's writes, which a restore discards or
// holds up. RestoreBackup writes two snapshots: the backup, and the state to roll back to.
func TestRestoreSyncsInLargePieces(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		const pieces, piece = 8, 256 << 10
		var syncs atomic.Int64
		disk, store, fsm := crashtest.NewDisk(), NewInmemStore(), new(sizedServer)
		disk.Before = func(op, path string) error {
			if op == "sync" && filepath.Base(path) == stateName {
				syncs.Add(1)
			}
			return nil
		}
		snaps, err := openFileSnapshotStore(disk, "/data", 2, hclog.NewNullLogger())
		must(t, err)
		snaps.files.Flush = piece
		fsm.state.Store(pieces * piece)
		conf := DefaultConfig()
		conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
		addr, trans := NewInmemTransport("a")
		must(t, BootstrapCluster(conf, store, store, snaps, trans, Configuration{Servers: []Server{{ID: "a", Address: addr}}}))
		r, err := NewRaft(conf, fsm, store, store, snaps, trans)
		must(t, err)
		defer func() { must(t, r.Shutdown().Error()) }()
		<-r.LeaderCh()
		count := func(call func() error) int64 {
			must(t, r.Apply(nil, 0).Error())
			syncs.Store(0)
			must(t, call())
			return syncs.Load()
		}

		var backup bytes.Buffer
		if got := count(func() error { return r.Backup(t.Context(), &backup) }); got < pieces/2 {
			t.Errorf("a snapshot beside the log's writes takes only %d syncs", got)
		}
		meta := &SnapshotMeta{Version: SnapshotVersionMax, Size: pieces * piece}
		if got := count(func() error { return r.Restore(meta, bytes.NewReader(make([]byte, meta.Size)), 0) }); got != 1 {
			t.Errorf("Restore takes %d syncs, want 1", got)
		}
		if got := count(func() error { return r.RestoreBackup(t.Context(), &backup) }); got != 2 {
			t.Errorf("RestoreBackup takes %d syncs, want 2", got)
		}
	})
}
