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
	"time"
	"unicode/utf16"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/storage/logbase"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file tests the ways in which an operator replaces a cluster's members or state:
// RecoverCluster with its files of peers, and Raft.Restore with its rollbacks and syncs.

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
		"UTF-8": []byte(text), "UTF-8 with a mark": []byte("\ufeff" + text), "UTF-16 with a mark": utf16le("\ufeff" + text),
	} {
		path := filepath.Join(t.TempDir(), "peers.json")
		must(t, os.WriteFile(path, content, 0o600))
		c, err := ReadConfigJSON(path)
		if err != nil || len(c.Servers) != 1 || c.Servers[0].ID != "n\u00f61" {
			t.Errorf("the file in %s was read as %v, error %v", name, c, err)
		}
	}
	path := filepath.Join(t.TempDir(), "peers.json")
	must(t, os.WriteFile(path, utf16le(text), 0o600))
	if _, err := ReadConfigJSON(path); err == nil || !strings.Contains(err.Error(), "save the file as UTF-8") {
		t.Errorf("UTF-16 without a mark gives %v", err)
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
	(&logBase{passedOver: ids[1:2]}).removePassedOver(store)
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

// pickyFSM is an FSM that refuses snapshots that contain "bad".
type pickyFSM struct{ journal }

func (p *pickyFSM) Restore(rc io.ReadCloser) error {
	b, err := io.ReadAll(rc)
	if err == nil && strings.Contains(string(b), "bad") {
		return errors.New("picky: unknown format")
	}
	if err != nil {
		return err
	}
	return p.journal.Restore(io.NopCloser(strings.NewReader(string(b))))
}

// The cluster still accepts writes after the leader's FSM has refused a user's snapshot.
func TestBadUserRestoreDoesNotKillTheCluster(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	for _, n := range s.nodes {
		n.raft.fsm.fsm = &pickyFSM{}
	}
	do("lead", "n1")
	n1 := s.node("n1")
	n1.apply("a")
	s.run(nil)
	do("restore", "n1", "bad")
	s.run([]string{"2000"})
	do("results")
	for range 100 { // The loop advances the clock by ten seconds and fires the timers.
		s.now = s.now.Add(1e8)
		for _, id := range s.ids {
			if n := s.node(string(id)); n.raft != nil {
				n.step(timeoutEvent{})
			}
			s.run([]string{"1000"})
		}
	}
	for _, id := range s.ids {
		n := s.nodes[id]
		if n.raft == nil || n.raft.state != Leader {
			continue
		}
		f := n.apply("after")
		s.run([]string{"1000"})
		done, err := f.completed()
		if done && err == nil {
			return // The cluster still accepts writes.
		}
		t.Logf("%s leads; Apply: done %v, error %v", id, done, err)
	}
	for _, n := range s.nodes {
		if n.raft != nil {
			t.Logf("%s: broken FSM %v, log %v", n.id, n.raft.fsmWork.isStateUnknown(), n.raft.log.last)
		}
	}
	t.Error("after a Restore of a bad snapshot no write completes any more, on any leader")
}

// A user's restore never becomes visible if the leadership ends before its snapshot is closed.
func TestAbandonedRestoreIsNotSent(t *testing.T) {
	// This is the index in the metadata of the user's snapshot.
	for _, index := range []uint64{0, 100} {
		t.Run(fmt.Sprint(index), func(t *testing.T) { testAbandonedRestore(t, index) })
	}
}

func testAbandonedRestore(t *testing.T, index uint64) {
	defer func() {
		if e := recover(); e != nil {
			t.Errorf("the leader crashed: %v", e)
		}
	}()
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	n1 := s.node("n1")
	for _, c := range []string{"a", "b", "c"} {
		n1.apply(c)
		s.run(nil)
	}
	n1.snapshot() // The snapshot also compacts n1's log.
	s.run(nil)
	u := &restoreCall{meta: &SnapshotMeta{Version: 1, Index: index, Size: 4}, reader: strings.NewReader("evil")}
	u.future.init()
	n1.step(u)
	s.tick() // The snapshot is written, but the main loop does not know that yet.
	beat := &AppendEntriesRequest{RPCHeader: RPCHeader{3, []byte("n2"), []byte("addr-n2")}, Term: 3, Leader: []byte("addr-n2")}
	n1.receive(beat, nil, func(any, error) {}) // A newer leader deposes n1.
	s.run(nil)
	if len(n1.fsm.cmds) != 3 {
		t.Fatal("the Restore was carried out")
	}
	do("cut", "n3")
	do("wipe", "n3")
	do("lead", "n1")
	n1.apply("d")
	s.run(nil)
	do("heal")
	must(t, s.node("n3").start())
	for range 20 {
		s.now = s.now.Add(1e8)
		n1.step(timeoutEvent{})
		s.run([]string{"500"})
	}
	if slices.Contains(s.node("n3").fsm.cmds, "evil") {
		t.Errorf("n3 has the state of a Restore that never happened: %v, others have %v", s.node("n3").fsm.cmds, n1.fsm.cmds)
	}
}

// An abandoned restore does not hide the entries that the node acknowledged afterwards, even after
// a restart.
func TestAbandonedRestoreDoesNotEatTheLog(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	n1 := s.node("n1")
	for _, c := range []string{"a", "b", "c"} {
		n1.apply(c)
		s.run(nil)
	}
	u := &restoreCall{meta: &SnapshotMeta{Version: 1, Size: 4}, reader: strings.NewReader("evil")}
	u.future.init()
	n1.step(u)
	s.tick() // The snapshot is written, but the main loop does not know that yet.
	beat := &AppendEntriesRequest{RPCHeader: RPCHeader{3, []byte("n2"), []byte("addr-n2")}, Term: 3, Leader: []byte("addr-n2")}
	n1.receive(beat, nil, func(any, error) {}) // A newer leader deposes n1.
	s.run(nil)
	do("cut", "n3")
	do("lead", "n2")
	f := s.node("n2").apply("d") // Only n1 and n2 can commit this write.
	s.run(nil)
	if done, err := f.completed(); !done || err != nil {
		t.Fatal(done, err)
	}
	n1.crash()
	must(t, n1.start())
	if term, ok := n1.raft.log.term(f.log.Index); !ok || term != f.log.Term {
		t.Errorf("n1 acknowledged %v and has forgotten it: its log is %v behind snapshot %v", idOf(f.log), n1.raft.log.last, n1.raft.log.snapshotEnd)
	}
}

// During Raft.Restore there is a moment when the snapshot is stored but the old log has not been
// discarded yet. The node then grants no vote and acknowledges no entry, because an acknowledged
// entry would be discarded with the old log.
func TestForkingNodePromisesNothing(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	do("holdfsm", "n1")
	n1 := s.node("n1")
	do("restore", "n1", "a,b")
	s.run(nil)
	if len(n1.disk.snaps) != 1 || !n1.raft.log.contains(n1.raft.log.last) || n1.raft.log.snapshotEnd.index != 0 {
		t.Fatalf("bad setup: %d snapshots, and the log ends at %v after the snapshot %v", len(n1.disk.snaps), n1.raft.log.last, n1.raft.log.snapshotEnd)
	}
	h := RPCHeader{3, []byte("n2"), []byte("addr-n2")}
	n1.receive(&RequestVoteRequest{RPCHeader: h, Term: 9, Candidate: h.Addr, LastLogIndex: 99, LastLogTerm: 8, LeadershipTransfer: true}, nil,
		func(resp any, err error) {
			if r, ok := resp.(*RequestVoteResponse); ok && r.Granted {
				t.Error("the node granted a vote during a restore")
			}
		})
	prev := n1.raft.log.last
	n1.receive(&AppendEntriesRequest{RPCHeader: h, Term: 9, Leader: h.Addr, PrevLogEntry: prev.index, PrevLogTerm: prev.term,
		Entries: []*Log{{Index: prev.index + 1, Term: 9}}}, nil,
		func(resp any, err error) {
			if r, ok := resp.(*AppendEntriesResponse); ok && r.Success {
				t.Error("the node acknowledged an entry during a restore")
			}
		})
	s.run(nil)
	do("release", "n1")
	s.run(nil)
	if n1.raft.isRestoringUserSnapshot || n1.raft.log.snapshotEnd.index == 0 {
		t.Errorf("the snapshot is not the log's base: %v", n1.raft.log.snapshotEnd)
	}
}

// Restore refuses nil metadata, a nil reader and an index that would overflow.
func TestRestoreArguments(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	r := s.node("n1").raft
	for _, tt := range []struct {
		meta   *SnapshotMeta
		reader io.Reader
	}{
		{nil, strings.NewReader("")},
		{&SnapshotMeta{Version: 1}, nil},
		{&SnapshotMeta{Version: 1, Index: 1<<64 - 1}, strings.NewReader("")},
	} {
		if err := r.api.Restore(tt.meta, tt.reader, 0); err == nil {
			t.Errorf("Restore(%v, %v) is accepted", tt.meta, tt.reader)
		}
	}
}

// After a restore, the log continues at an index that the original cluster cannot have reached,
// even if that cluster kept writing after the backup. Services use indexes as version numbers, so
// no index may be used twice.
func TestIndexesAfterARestore(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	begin := indexAboveBackup(1000, now)
	const busy = 900_000 // This is the write rate of a very busy cluster, per second.
	backup := begin + 100
	later := 24 * time.Hour
	if used := begin + busy*uint64(later/time.Second); indexAboveBackup(backup, now.Add(later)) <= used {
		t.Errorf("a backup at %d is restored below %d, which was used after it", backup, used)
	}
	if far := uint64(1) << 60; indexAboveBackup(far, now) <= far {
		t.Error("a backup is restored below its own index")
	}
}

// Raft.Restore waits until the first entry of the leader's term is committed (R8). A restore moves
// the commit index past that entry, so restoring sooner would make the entry seem committed before
// a majority has it.
func TestRestoreWaitsForOwnEntry(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leadership
	l.restore = &restoreCall{sink: new(cancelledSink)}
	l.node.commit = l.firstIndexOfTerm - 1
	if l.advanceRestore(); l.restore.isClosingSink {
		t.Error("the snapshot was closed before the leader's first entry was committed")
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

func TestGetConfigurationWithoutAStableStore(t *testing.T) {
	d := newOffline()
	d.snapshot(t, 3, 1, "a b", 3)
	c, err := GetConfiguration(testConfig(), nil, d, nil, d.snaps(t), addrTransport{})
	if err != nil || memberText(c) != "a b" {
		t.Errorf("got configuration %v and error %v, want servers a and b", c, err)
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

// replay gives fsm the state that the stores hold.
func (d *offline) replay(t *testing.T, fsm FSM) error {
	search, err := searchStores(logbase.ToRecover, d, d, d.snaps(t))
	must(t, err)
	_, err = replay(fsm, search, hclog.NewNullLogger(), func(_ *SnapshotMeta, rc io.ReadCloser) error { return fsm.Restore(rc) })
	return err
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
	if err := d.replay(t, fsm); err != nil || strings.Join(fsm.lines, " ") != lines {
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
	if err := d.replay(t, fsm); err != nil || strings.Join(fsm.lines, " ") != lines {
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
	storeRecord(t, d, "", list[0].ID)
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
