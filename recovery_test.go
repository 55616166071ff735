package raft

import (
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
	"syscall"
	"testing"
	"testing/synctest"
	"unicode/utf16"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/logbase"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests the calls on a stopped server: RecoverCluster with its files of peers,
// BootstrapCluster and GetConfiguration.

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
		{good + "{\"id\": \"b\", \"address\": \"b:1},\n{}]", "line 3: "},
		{good + "{\"id\": \"b\", \"non_voter\":\n\"true\"\n}]", "line 4: "},
		{`{"servers": []}`, "line 1: the file must be an array"},
		{"\n\n{\n\"servers\": []}", "line 3: the file must be an array"},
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
var leftovers = map[string]func(*stage, *nodeRecord) string{
	"an unrestored snapshot": func(s *stage, record *nodeRecord) string {
		meta := s.storeStraySnapshot(entryID{9, 3})
		record.ParseLines([]string{meta.ID})
		return meta.ID
	},
	"a snapshot that was being closed": func(s *stage, record *nodeRecord) string {
		record.ParseLines([]string{"closing 9@3"})
		return s.storeStraySnapshot(entryID{9, 3}).ID
	},
	"a renamed snapshot": func(s *stage, record *nodeRecord) string {
		record.ParseLines([]string{"former", "listed 9@3 former"})
		return s.storeStraySnapshot(entryID{9, 3}).ID
	},
	"a refused snapshot at the last entry": func(s *stage, record *nodeRecord) string {
		s.node("n1").disk.hasRevocableSinks = true // so that the start deletes it
		record.ParseLines(refusalLines(s.storeStraySnapshot(entryID{4, 2})))
		return ""
	},
	"a refused snapshot, and a sink at the last entry": func(s *stage, record *nodeRecord) string {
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
func stageWithLeftover(t *testing.T, leave func(*stage, *nodeRecord) string) (*stage, leftoverDisk) {
	s := newStage(t).perform("cluster 3", "lead n1", "apply n1 a", "snapshot n1", "apply n1 b", "run", "crash n1", "cut n1")
	disk := s.node("n1").disk
	record, err := loadNodeRecord(disk)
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
	synctest.Test(t, testStartWithKeptState) // a start repeats a failing Open for seconds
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
	editNodeRecord(n.disk, func(items recordItems) recordItems { return append(items, failedByIDItem(lastEntryOf(&meta), meta.ID)) })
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
		s, d := stageWithLeftover(t, func(s *stage, record *nodeRecord) string {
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
	return stageWithLeftover(t, func(s *stage, record *nodeRecord) string {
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
		d := leftoverDisk{&stumblingDisk{simDisk: n.disk}, optionalNodeRecord(n.disk).BaseID, isMetadataDamaged}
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
	d := leftoverDisk{&stumblingDisk{simDisk: n.disk}, optionalNodeRecord(n.disk).BaseID, true}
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

// The next start trusts the FSM to have the newest snapshot's state, and does not open that snapshot.
func TestFailedRecoveryLeavesAKeptStateAlone(t *testing.T) {
	for name, compact := range map[string]func(*offline) error{
		"the log begins too late": func(d *offline) error { return d.DeleteRange(1, 3) },
		"the log lacks an entry":  func(d *offline) error { return d.DeleteRange(4, 4) },
	} {
		d, conf := keptServer(t)
		fsm := &linesFSM{lines: strings.Fields("w x y z last")}
		d.damage(t, "1-4-")
		must(t, compact(d))
		err := RecoverCluster(conf, fsm, d, d, d.snaps(t), addrTransport{}, configOf("a"))
		if !isNotFound(err) || !strings.Contains(err.Error(), "is damaged") || len(fsm.lines) != 5 {
			t.Errorf("%s: the FSM has %q after the error: %v", name, fsm.lines, err)
		}
	}
}

// crampedFSM has no room to restore a snapshot.
type crampedFSM struct{ linesFSM }

func (*crampedFSM) Restore(io.ReadCloser) error { return errInjected }

// As is usual, the log no longer reaches back to the older snapshot.
func TestRecoveryBlamesWhatHasFailedAndNotAWholeLog(t *testing.T) {
	for _, isKept := range []bool{true, false} {
		d, conf := keptServer(t)
		conf.NoSnapshotRestoreOnStart = isKept
		must(t, d.DeleteRange(1, 3))
		for cause, err := range map[error]error{
			errInjected: RecoverCluster(conf, new(crampedFSM), d, d, d.snaps(t), addrTransport{}, configOf("a")),
			errNoKey:    RecoverCluster(conf, new(linesFSM), d, d, keylessStore{d.snaps(t), "1-4-"}, addrTransport{}, configOf("a")),
		} {
			if !errors.Is(err, cause) || isNotFound(err) || !strings.HasPrefix(err.Error(), "failed to restore any of the available snapshots") {
				t.Errorf("kept: %t, cause: %v; the error is: %v", isKept, cause, err)
			}
		}
	}
}

func TestRecoveryNamesAMissingEntryBesideAFailedSnapshot(t *testing.T) {
	d, _ := keptServer(t)
	must(t, d.DeleteRange(5, 5))
	err := RecoverCluster(testConfig(), new(linesFSM), d, d, keylessStore{d.snaps(t), "1-4-"}, addrTransport{}, configOf("a"))
	if !strings.Contains(fmt.Sprint(err), "index 5") {
		t.Errorf("the error is: %v", err)
	}
}
