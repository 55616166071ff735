package raft

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/internal/vfs"
)

// restored is an FSM that records the snapshots that it is given, and refuses those that begin with
// "bad".
type restored struct {
	journal
	from []string
}

func (f *restored) Restore(rc io.ReadCloser) error {
	b, err := io.ReadAll(rc)
	f.from = append(f.from, string(b))
	if strings.HasPrefix(string(b), "bad") {
		err = errors.New("this is no state")
	}
	return errors.Join(err, rc.Close())
}

// A starting node uses the newest snapshot that its FSM accepts. A node may have crashed after
// receiving a snapshot but before restoring it. The node then restores that snapshot at startup,
// even with NoSnapshotRestoreOnStart. If the FSM refuses the received snapshot, the node still
// starts, because its log does not depend on that snapshot yet.
func TestSnapshotAtStart(t *testing.T) {
	for _, tt := range []struct {
		name       string
		snapshots  string // the snapshots' indexes, oldest first
		unrestored uint64
		keeps      bool // The FSM keeps its own state (NoSnapshotRestoreOnStart).
		want       string
	}{
		{"none", "", 0, false, "0 from []"},
		{"the newest", "3 7", 0, false, "7 from [7]"},
		{"an older one that is good", "3 bad7", 0, false, "3 from [bad7 3]"},
		{"none that is good", "bad3 bad7", 0, false, "failed"},
		{"the FSM has it", "3 7", 0, true, "7 from []"},
		{"the FSM has not got it", "3 7", 7, true, "7 from [7]"},
		{"the FSM has not got one that is gone", "3 7", 9, true, "7 from []"},
		{"refused, with an older one: the FSM may have discarded its state", "3 bad7", 7, true, "3 from [bad7 3]"},
		{"refused, with nothing but the log: the FSM waits for the leader", "bad7", 7, false, "0 from [bad7]"},
	} {
		store, snaps, fsm := NewInmemStore(), &simSnapshots{}, &restored{}
		for _, s := range strings.Fields(tt.snapshots) {
			var index uint64
			_, err := fmt.Sscanf(strings.TrimPrefix(s, "bad"), "%d", &index)
			must(t, err)
			snaps.add(index, s)
		}
		if tt.unrestored > 0 {
			must(t, (&snapshotRecord{items: recordItems{closingItem(entryID{tt.unrestored, 1})}}).save(store))
		}
		conf := DefaultConfig()
		conf.LocalID, conf.Logger, conf.NoSnapshotRestoreOnStart = "a", hclog.NewNullLogger(), tt.keeps
		r, err := newNode(conf, fsm, store, store, snaps, addrTransport{})
		got := "failed"
		if err == nil {
			got = fmt.Sprintf("%d from %v", r.log.snapshotEnd.index, fsm.from)
		}
		if got != tt.want {
			t.Errorf("%s: the start gave %s, want %s (%v)", tt.name, got, tt.want, err)
		}
		if tt.keeps && tt.unrestored == 0 && snaps.opened > 0 {
			t.Errorf("%s: a snapshot was opened although the FSM keeps its own state", tt.name)
		}
	}
}

// A starting node does not use a snapshot that the FSM refused earlier. Starting from that snapshot
// would discard the log entries that were received after the refusal.
func TestRefusedSnapshotAtStart(t *testing.T) {
	for snapshots, want := range map[string]string{"3 7": "from [3] to 9@2", "7": "lacks entry 9@2"} {
		store, snaps, fsm := NewInmemStore(), &simSnapshots{}, &restored{}
		for _, id := range strings.Fields(snapshots) {
			snaps.add(parseUint(t, id), id)
		}
		for index := uint64(4); index <= 9; index++ {
			must(t, store.StoreLog(&Log{Index: index, Term: 2}))
		}
		must(t, (&snapshotRecord{base: "3", items: recordItems{unrestoredItem("7"), refusedItem("7")}}).save(store))
		r, err := newNode(testConfig(), fsm, store, store, snaps, addrTransport{})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("from %v to %v", fsm.from, r.log.last)
		}
		if !strings.Contains(got, want) {
			t.Errorf("snapshots %s: %s, want %s", snapshots, got, want)
		}
	}
}

// simSnapshots is a fake SnapshotStore. All snapshots that a test adds to it have term 1.
type simSnapshots struct {
	SnapshotStore
	metas  []*SnapshotMeta // newest first
	opened int
}

func (s *simSnapshots) add(index uint64, state string) {
	meta := &SnapshotMeta{Version: 1, ID: state, Index: index, Term: 1, Configuration: oneVoter, ConfigurationIndex: 1, Size: int64(len(state))}
	s.metas = append([]*SnapshotMeta{meta}, s.metas...)
}

func (s *simSnapshots) List() ([]*SnapshotMeta, error) { return s.metas, nil }

func (s *simSnapshots) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	s.opened++
	for _, m := range s.metas {
		if m.ID == id {
			return m, io.NopCloser(strings.NewReader(id)), nil
		}
	}
	return nil, nil, errNoSnapshot
}

// blankShelf is a snapshot store whose List returns a nil element.
type blankShelf struct{ shelf }

func (*blankShelf) List() ([]*SnapshotMeta, error) { return []*SnapshotMeta{nil}, nil }

// absentNetwork is a StreamLayer whose Dial and Accept return neither a connection nor an error.
type absentNetwork struct {
	net.Listener
	accepts chan struct{}
}

func (absentNetwork) Dial(ServerAddress, time.Duration) (net.Conn, error) { return nil, nil }

func (n absentNetwork) Accept() (net.Conn, error) {
	<-n.accepts
	return nil, nil
}

// If a method of a user's SnapshotStore or StreamLayer returns nil without an error, the library
// reports an error that names the method. The same check for FSM methods is tested elsewhere, with
// whole nodes.
func TestPartsThatReturnNothing(t *testing.T) {
	want := func(call string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), call+" returned") {
			t.Errorf("%s returned nil, but the error %v does not say so", call, err)
		}
	}
	_, _, err := openNewest(new(blankShelf), func() uint64 { return 2 }, oneTerm(2), hclog.NewNullLogger())
	want("SnapshotStore.List", err)
	_, err = usableSnapshot(new(blankShelf), hclog.NewNullLogger(), nil)
	want("SnapshotStore.List", err)

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var log syncBuffer
	accepts := make(chan struct{})
	n := NewNetworkTransportWithConfig(&NetworkTransportConfig{
		Stream: absentNetwork{listener, accepts}, Logger: hclog.New(&hclog.LoggerOptions{Output: &log}),
		ServerAddressProvider: fixedAddresses{"b": ""},
	})
	defer n.Close()
	defer close(accepts)
	want("StreamLayer.Dial", n.RequestVote("a", "somewhere", new(RequestVoteRequest), new(RequestVoteResponse)))
	accepts <- struct{}{}
	eventually(t, "an error of Accept", func() bool { return strings.Contains(log.String(), "StreamLayer.Accept returned nil") })
	if addr := n.EncodePeer("b", "fallback"); string(addr) != "fallback" {
		t.Errorf("the address of a server whose provider knows none is %q", addr)
	}
}

// If a server's snapshots show that its log or StableStore has lost data, the server logs an error
// or refuses to start.
func TestLosses(t *testing.T) {
	const forgotVote, forgotLog, nowhere = "forgotten this server's term and vote", "LogStore has lost entries", "has no other copy of its data"
	for _, tt := range []struct {
		name     string
		term     uint64 // the term in the StableStore
		log      uint64 // the log's last index; all entries are of term 1
		snapshot string // "good", "damaged", or "" for no snapshot
		index    uint64
		of       uint64 // the snapshot's term
		received bool
		want     string // part of the expected log line or error
		base     uint64
	}{
		{"a new server", 0, 0, "", 0, 0, false, "", 0},
		{"all is there", 1, 9, "good", 5, 1, false, "", 5},
		{"everything but the snapshots is gone", 0, 0, "good", 5, 7, false, forgotVote, 5},
		{"the StableStore is gone", 0, 9, "good", 5, 1, false, forgotVote, 5},
		{"the StableStore is gone, and there is no snapshot", 0, 9, "", 0, 0, false, forgotVote, 0},
		{"the log is gone", 1, 0, "good", 5, 1, false, forgotLog, 5},
		{"an older log", 1, 3, "good", 5, 1, false, forgotLog, 5},
		{"a log that a received snapshot has replaced", 1, 0, "good", 5, 1, true, "", 5},
		{"a term that this server has never seen", 1, 9, "good", 5, 2, false, "the snapshot has term 2", 0},
		{"the same, and the log does not have it", 1, 4, "good", 5, 2, false, nowhere, 0},
		{"a damaged snapshot, and the log does not have it", 1, 4, "damaged", 5, 1, false, nowhere, 0},
		{"a damaged snapshot, and the log has it", 1, 9, "damaged", 5, 1, false, "", 0},
		{"a damaged snapshot is all there was", 1, 0, "damaged", 5, 1, true, nowhere, 0},
	} {
		store, snaps := NewInmemStore(), &damagedSnapshots{}
		if tt.snapshot != "" {
			snaps.add(tt.index, tt.snapshot)
			snaps.metas[0].Term = tt.of
		}
		if tt.snapshot == "damaged" {
			snaps.lost, snaps.metas = snaps.metas, nil
		}
		if tt.term > 0 {
			must(t, store.SetUint64(keyCurrentTerm, tt.term))
		}
		if tt.received {
			must(t, (&snapshotRecord{base: tt.snapshot}).save(store))
		}
		for i := range tt.log {
			must(t, store.StoreLog(&Log{Index: i + 1, Term: 1}))
		}
		var said bytes.Buffer
		conf := DefaultConfig()
		conf.LocalID, conf.Logger = "a", hclog.New(&hclog.LoggerOptions{Output: &said, Level: hclog.Error})
		r, err := newNode(conf, &restored{}, store, store, snaps, addrTransport{})
		if err != nil {
			said.WriteString(err.Error())
		}
		if got := said.String(); !strings.Contains(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: the start reported %q, want %q", tt.name, got, tt.want)
		}
		if refuses := tt.want == nowhere; refuses != (err != nil) {
			t.Errorf("%s: the start had the unexpected result %v", tt.name, err)
		}
		if err == nil && (r.log.snapshotEnd.index != tt.base || r.hardState.term < r.log.last.term) {
			t.Errorf("%s: in term %d with log %v on %v", tt.name, r.hardState.term, r.log.last, r.log.snapshotEnd)
		}
	}
}

// damagedSnapshots is a SnapshotStore that also reports snapshots whose metadata is damaged.
type damagedSnapshots struct {
	simSnapshots
	lost []*SnapshotMeta
}

func (s *damagedSnapshots) damaged() []*SnapshotMeta { return s.lost }

// A snapshot that finishes arriving just as the node shuts down is cancelled, so that its sink does
// not stay open.
func TestSnapshotArrivesAtTheEnd(t *testing.T) {
	conf := DefaultConfig()
	conf.LocalID, conf.LogOutput = "n1", io.Discard
	store := NewInmemStore()
	_, trans := NewInmemTransport("")
	n, err := newNode(conf, new(journal), store, store, NewInmemSnapshotStore(), trans)
	must(t, err)
	n.start()
	must(t, n.api.Shutdown().Error())
	answer := make(chan RPCResponse, 1)
	in := &incomingSnapshot{rpc: RPC{RespChan: answer}}
	for _, e := range []func(SnapshotSink) any{
		func(s SnapshotSink) any { return snapshotReceivedEvent{incoming: in, sink: s} },
		func(s SnapshotSink) any { return restoreWrittenEvent{sink: s} },
	} {
		sink := new(cancelledSink)
		if n.deliver(e(sink)); !sink.cancelled {
			t.Errorf("the sink of a %T stays open", e(sink))
		}
	}
	if r := <-answer; r.Error != ErrRaftShutdown {
		t.Errorf("the leader is answered %+v", r)
	}
}

type cancelledSink struct {
	SnapshotSink
	cancelled bool
}

func (s *cancelledSink) Cancel() error {
	s.cancelled = true
	return nil
}

// refusingFS fails to open the files whose paths contain part, as often as left says.
type refusingFS struct {
	vfs.FS
	part string
	err  error
	left int
}

func (f *refusingFS) Open(name string) (vfs.File, error) {
	if f.left > 0 && strings.Contains(name, f.part) {
		f.left--
		return nil, &fs.PathError{Op: "open", Path: name, Err: f.err}
	}
	return f.FS.Open(name)
}

// A snapshot that can't be read is named as such, also if the failure passes. If an older snapshot
// and the log have its data, it prevents neither a start nor a recovery.
func TestUnreadableSnapshotIsNotLost(t *testing.T) {
	conf := DefaultConfig()
	conf.LocalID, conf.LogOutput = "n1", io.Discard
	_, trans := NewInmemTransport("n1")
	alone := Configuration{Servers: []Server{{ID: "n1", Address: "n1"}}}
	disk := &refusingFS{FS: vfs.OS{FilePerm: 0o600, DirPerm: 0o700}}
	snaps, err := openFileSnapshotStore(disk, t.TempDir(), 9, hclog.NewNullLogger())
	must(t, err)
	var newest string
	for _, index := range []uint64{5, 10} {
		sink, err := snaps.Create(1, index, 2, alone, 1, trans)
		must(t, err)
		state, err := new(journal).Snapshot()
		must(t, errors.Join(err, state.Persist(sink), sink.Close()))
		newest = sink.ID()
	}
	uses := map[string]func(*InmemStore) error{
		"start": func(s *InmemStore) error { _, err := newNode(conf, new(journal), s, s, snaps, trans); return err },
		"plan":  func(s *InmemStore) error { _, err := PlanRecovery(s, s, snaps, trans); return err },
		"recovery": func(s *InmemStore) error {
			return RecoverCluster(conf, new(journal), s, s, snaps, trans, alone)
		},
	}
	check := func(use string, first, last uint64, want error) {
		t.Helper()
		store := NewInmemStore()
		must(t, store.SetUint64([]byte("CurrentTerm"), 2))
		for index := first; index <= last; index++ {
			must(t, store.StoreLog(&Log{Index: index, Term: 2, Type: LogNoop}))
		}
		err := uses[use](store)
		if !errors.Is(err, want) || err != nil && !strings.Contains(err.Error(), "keep the files") {
			t.Errorf("%s with the entries %d to %d, and %q for %s: %v", use, first, last, disk.err, disk.part, err)
		}
	}
	for _, cause := range []error{fs.ErrPermission, syscall.EMFILE, syscall.EIO} {
		for _, file := range []string{"meta.json", "state.bin"} {
			disk.part, disk.err = filepath.Join(newest, file), cause
			// The log has a gap, is empty, or is short.
			for _, log := range [][2]uint64{{11, 12}, {11, 10}, {1, 7}} {
				disk.left = 100
				for use := range uses {
					check(use, log[0], log[1], cause)
				}
				disk.left = 1
				check("start", log[0], log[1], cause)
			}
			disk.left = 100
			check("start", 1, 12, nil)
			check("plan", 1, 12, nil)
		}
	}
	check("recovery", 1, 12, nil)
}

// slowStates is a file system on which each read of a snapshot's state takes a set time.
type slowStates struct {
	vfs.FS
	delay time.Duration
}

type slowState struct {
	vfs.File
	delay time.Duration
}

func (s slowStates) Open(name string) (vfs.File, error) {
	f, err := s.FS.Open(name)
	if err == nil && filepath.Base(name) == "state.bin" {
		f = slowState{f, s.delay}
	}
	return f, err
}

func (f slowState) Read(p []byte) (int, error) {
	time.Sleep(f.delay)
	return f.File.Read(p)
}

// A start and a recovery report the pass that verifies a snapshot, if that pass is slow.
func TestFirstPassOverASnapshotIsReported(t *testing.T) {
	const opening, verifying, restoring = "opening snapshot", "snapshot verification progress", "snapshot restore progress"
	for _, tt := range []struct {
		isRecovery bool
		delay      time.Duration
		want       []string
	}{
		{false, 0, []string{opening, restoring}},
		{false, time.Minute, []string{opening, verifying, restoring}},
		{true, time.Minute, []string{verifying, restoring}},
	} {
		race.Synctest(t, func(t *testing.T) {
			var output bytes.Buffer
			conf, store := DefaultConfig(), NewInmemStore()
			conf.LocalID, conf.Logger = "n1", hclog.New(&hclog.LoggerOptions{Output: &output})
			_, trans := NewInmemTransport("n1")
			alone := Configuration{Servers: []Server{{ID: "n1", Address: "n1"}}}
			snaps, err := openFileSnapshotStore(slowStates{vfs.OS{FilePerm: 0o600, DirPerm: 0o700}, tt.delay}, t.TempDir(), 1, conf.Logger)
			must(t, err)
			sink, err := snaps.Create(1, 5, 2, alone, 1, trans)
			must(t, err)
			_, err = io.WriteString(sink, "state")
			must(t, errors.Join(err, sink.Close(), store.SetUint64([]byte("CurrentTerm"), 2)))
			if tt.isRecovery {
				err = RecoverCluster(conf, new(restored), store, store, snaps, trans, alone)
			} else {
				_, err = newNode(conf, new(restored), store, store, snaps, trans)
			}
			must(t, err)
			got := slices.Compact(regexp.MustCompile(opening+"|"+verifying+"|"+restoring).FindAllString(output.String(), -1))
			if !slices.Equal(got, tt.want) {
				t.Errorf("%+v: the log has %q", tt, got)
			}
		})
	}
}
