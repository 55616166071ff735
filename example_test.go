package raft_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/testing/rafttest"
)

// kv is a small replicated map. Commands are "key=value".
type kv struct {
	mu sync.RWMutex
	m  map[string]string
}

func (s *kv) Get(key string) string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.m[key]
}

// Apply must be deterministic, so it must not use the clock, randomness or external services.
func (s *kv) Apply(l *raft.Log) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	key, value, ok := strings.Cut(string(l.Data), "=")
	if !ok {
		return fmt.Errorf("no = in command %d", l.Index)
	}
	if s.m == nil {
		s.m = map[string]string{}
	}
	s.m[key] = value
	return len(s.m)
}

// Snapshot copies the map, so that the copy can be written to the sink while Apply continues.
func (s *kv) Snapshot() (raft.FSMSnapshot, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	m := maps.Clone(s.m)
	return raft.SnapshotFunc(func(w io.Writer) error { return json.NewEncoder(w).Encode(m) }), nil
}

func (s *kv) Restore(source io.ReadCloser) error {
	defer source.Close()
	var m map[string]string
	if err := json.NewDecoder(source).Decode(&m); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.m = m
	return nil
}

// start starts a server that keeps its state in dir and listens on addr.
func start(dir, addr string, id raft.ServerID, fsm raft.FSM) (*raft.Raft, raft.Transport, error) {
	logger := hclog.New(&hclog.LoggerOptions{Name: "raft", Level: hclog.Error})
	conf := raft.DefaultConfig()
	conf.LocalID = id
	conf.Logger = logger

	store, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	if err != nil {
		return nil, nil, err
	}
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, logger)
	if err != nil {
		return nil, nil, err
	}
	trans, err := raft.NewTCPTransportWithLogger(addr, nil, 3, 10*time.Second, logger)
	if err != nil {
		return nil, nil, err
	}
	// Bootstrap only the first server of a cluster. The call has no effect after the first start. A
	// server that will join an existing cluster must skip it.
	first := raft.Configuration{Servers: []raft.Server{{ID: id, Address: trans.LocalAddr()}}}
	if err := raft.BootstrapCluster(conf, store, store, snapshots, trans, first); err != nil && err != raft.ErrCantBootstrap {
		return nil, nil, err
	}
	r, err := raft.NewRaft(conf, fsm, store, store, snapshots, trans)
	return r, trans, err
}

// This example runs a durable cluster of one server that is reachable over TCP. Further servers
// would be started without BootstrapCluster, and added with AddServer.
func Example() {
	dir, err := os.MkdirTemp("", "raft-example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	state := &kv{}
	r, _, err := start(dir, "127.0.0.1:0", "server-1", state)
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = r.Shutdown().Error() }()
	<-r.LeaderCh()

	future := r.Apply([]byte("color=green"), 5*time.Second)
	if err := future.Error(); err != nil {
		log.Fatal(err) // The documentation of Apply says what each error means for the command.
	}
	fmt.Println("keys:", future.Response())

	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if _, err := r.ReadIndex(ctx); err != nil { // After ReadIndex the local state is up to date.
		log.Fatal(err)
	}
	fmt.Println("color:", state.Get("color"))
	// Output:
	// keys: 1
	// color: green
}

// This example adds a voter in two steps on the leader. The new server first receives the log as a
// non-voter.
func ExampleRaft_AddVoter() {
	join := func(leader *raft.Raft, id raft.ServerID, addr raft.ServerAddress) error {
		if err := leader.AddNonvoter(id, addr, 0, 10*time.Second).Error(); err != nil {
			return err
		}
		// ... wait until the new server's AppliedIndex is close to the leader's ...
		conf := leader.GetConfiguration()
		if err := conf.Error(); err != nil {
			return err
		}
		// With conf.Index() the call fails if the membership has changed in the meantime.
		return leader.AddVoter(id, addr, conf.Index(), 10*time.Second).Error()
	}
	_ = join
}

// A service that runs a task only on the leader can watch NotifyCh, which receives every gain and
// loss of leadership in order.
func ExampleConfig_notifyCh() {
	changes := make(chan bool, 1)
	conf := raft.DefaultConfig()
	conf.NotifyCh = changes
	go func() {
		for leads := range changes {
			if leads {
				fmt.Println("start what only the leader does")
			} else {
				fmt.Println("stop it")
			}
		}
	}()
}

// This example runs a task only on the leader, and redirects clients to the leader from the other
// servers.
func ExampleRaft_WatchLeader() {
	watch := func(ctx context.Context, r *raft.Raft, self raft.ServerID) {
		// The channel closes when ctx is done or r has shut down.
		for leader := range r.WatchLeader(ctx) {
			switch leader.ID {
			case self:
				fmt.Println("start what only the leader does")
			case "":
				fmt.Println("nobody leads:", leader.Reason)
			default:
				fmt.Println("send clients to", leader.Address)
			}
		}
	}
	_ = watch
}

// This example serves a node's status over HTTP, for operators and monitoring.
func ExampleRaft_Status() {
	dir, err := os.MkdirTemp("", "raft-example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	r, _, err := start(dir, "127.0.0.1:0", "server-1", &kv{})
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = r.Shutdown().Error() }()

	for leader := range r.WatchLeader(context.Background()) {
		if leader.ID != "" {
			break
		}
	}
	http.HandleFunc("GET /status", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(r.Status()) // An error means only that the client has gone.
	})

	status := r.Status()
	fmt.Println(status.Role, status.Leader.ID, len(status.Members))
	// Output: leader server-1 1
}

// counter applies a whole batch of commands at once, for instance in one transaction.
type counter struct {
	kv
	total int
}

func (c *counter) ApplyBatch(entries []*raft.Log) []any {
	results := make([]any, len(entries))
	for i, e := range entries {
		if e.Type == raft.LogCommand { // The other entries are of type LogConfiguration.
			c.total += len(e.Data)
			results[i] = c.total
		}
	}
	return results
}

// A BatchingFSM returns one result for each entry that it is given.
func ExampleBatchingFSM() {
	var fsm raft.BatchingFSM = &counter{}
	fmt.Println(fsm.ApplyBatch([]*raft.Log{{Data: []byte("ab")}, {Data: []byte("cde")}}))
	// Output: [2 5]
}

// tracedLog wraps a log store and reports each entry that is read. If tracedLog lacked the method
// ReadsLogsOf, Raft would ignore tracedLog.ReadLogs and call only GetLog.
type tracedLog struct {
	raft.LogStore
	read func(index uint64)
}

func (t *tracedLog) GetLog(index uint64, log *raft.Log) error {
	t.read(index)
	return t.LogStore.GetLog(index, log)
}

func (t *tracedLog) ReadLogs(first, last uint64, visit func(*raft.Log) bool) error {
	return raft.ReadLogs(t.LogStore, first, last, func(log *raft.Log) bool {
		t.read(log.Index)
		return visit(log)
	})
}

func (t *tracedLog) ReadsLogsOf() raft.LogStore { return t }

// A wrapping store can offer ReadLogs whether or not the wrapped store does.
func ExampleReadLogs() {
	store := &tracedLog{raft.NewInmemStore(), func(index uint64) { fmt.Print(index, " ") }}
	_ = store.StoreLogs([]*raft.Log{{Index: 1}, {Index: 2, Data: []byte("x=1")}, {Index: 3, Data: []byte("y=22")}})

	size := 0
	err := raft.ReadLogs(store, 2, 3, func(log *raft.Log) bool {
		// The entry is valid only during this call, so copy any data that you keep.
		size += len(log.Data)
		return true
	})
	fmt.Println(size, err)
	// Output: 2 3 7 <nil>
}

// A backup that is taken right after an acknowledged write contains that write. This holds on every
// server, even if there is nothing new to snapshot.
func TestNodeBackup(t *testing.T) {
	c := rafttest.MakeCluster(3, t, nil)
	c.Network().SetLatency(time.Millisecond, time.Millisecond)
	var want [][]byte
	for _, n := range c.Nodes() {
		for _, restart := range []bool{false, true} {
			if restart {
				if err := errors.Join(n.Raft().Snapshot().Error(), n.Stop(), n.Start()); err != nil {
					t.Fatal(err)
				}
			} else {
				want = append(want, fmt.Appendf(nil, "write for %s", n.ID()))
				if err := c.Leader().Apply(want[len(want)-1], 0).Error(); err != nil {
					t.Fatal(err)
				}
			}
			var backup bytes.Buffer
			if err := n.Raft().Backup(t.Context(), &backup); err != nil {
				t.Fatal(err)
			}
			state, err := archive.NewReader(&backup)
			if err != nil {
				t.Fatal(err)
			}
			var got rafttest.MockFSM
			if err := got.Restore(io.NopCloser(state)); err != nil || !reflect.DeepEqual(got.Logs(), want) {
				t.Errorf("%s, restarted %v: the backup has %q, want %q, %v", n.ID(), restart, got.Logs(), want, err)
			}
		}
	}
}

// This example writes a backup on any server. The previous backup is replaced only when the new one
// is complete.
func ExampleRaft_Backup() {
	var server *raft.Raft
	nightly := func(ctx context.Context) error {
		file, err := os.CreateTemp(".", "backup-*")
		if err != nil {
			return err
		}
		if err := errors.Join(server.Backup(ctx, file), file.Sync(), file.Close()); err != nil {
			return errors.Join(err, os.Remove(file.Name()))
		}
		return os.Rename(file.Name(), "backup")
	}
	_ = nightly
}

// Three servers form a cluster from one list of addresses. Real servers would each run in a process
// of their own, with stores on disk.
func ExampleJoinCluster() {
	var transports []raft.Transport
	var addresses []raft.ServerAddress
	for range 3 {
		trans, err := raft.NewTCPTransport("127.0.0.1:0", nil, 3, 10*time.Second, io.Discard)
		if err != nil {
			log.Fatal(err)
		}
		transports, addresses = append(transports, trans), append(addresses, trans.LocalAddr())
	}

	var servers []*raft.Raft
	for i, trans := range transports {
		conf := raft.DefaultConfig()
		conf.LocalID, conf.LogOutput = raft.ServerID(fmt.Sprint("n", i+1)), io.Discard
		store, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		// Every server makes this call at every start.
		if err := raft.JoinCluster(conf, store, store, snapshots, trans, addresses); err != nil {
			log.Fatal(err)
		}
		r, err := raft.NewRaft(conf, &kv{}, store, store, snapshots, trans)
		if err != nil {
			log.Fatal(err)
		}
		defer func() { _ = r.Shutdown().Error() }()
		servers = append(servers, r)
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := servers[0].ReadIndex(ctx); err != nil { // The call waits for a leader.
		log.Fatal(err)
	}
	fmt.Println("members:", len(servers[0].Status().Members))
	// Output: members: 3
}

// A write works on any server, and its error says whether it may be repeated.
func ExampleRaft_Propose() {
	set := func(ctx context.Context, r *raft.Raft, key, value string) {
		response, index, err := r.Propose(ctx, []byte(key+"="+value))
		switch {
		case err == nil:
			fmt.Println("entry", index, "is applied, and the FSM has returned", response)
		case errors.Is(err, raft.ErrNoEffect):
			fmt.Println("nothing was written, so a retry is safe:", err)
		default:
			fmt.Println("the command may still be applied:", err)
		}
	}
	_ = set
}

// A read after ReadIndex sees every write that was acknowledged before the call, on any server.
func ExampleRaft_ReadIndex() {
	get := func(ctx context.Context, r *raft.Raft, state *kv, key string) (string, error) {
		if _, err := r.ReadIndex(ctx); err != nil {
			return "", err
		}
		return state.Get(key), nil // Get takes a lock, because Apply keeps running.
	}
	_ = get
}

// mailer stands for another system, which remembers the highest token that it has seen.
type mailer struct {
	mu      sync.Mutex
	highest uint64
}

func (m *mailer) send(token uint64, text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if token < m.highest {
		fmt.Println("refused:", text)
		return
	}
	m.highest = token
	fmt.Println("sent:", text)
}

// Only the leader sends mail. The first leader's job stalls, and goes on when another server leads
// already. The mailer refuses its old token.
func ExampleRaft_RunAsLeader() {
	var mail mailer
	var jobs sync.WaitGroup
	hasSent, resume := make(chan *raft.Raft), make(chan struct{})
	ctx, stopJobs := context.WithCancel(context.Background())
	for _, server := range startInMemory("a", "b") {
		defer func() { _ = server.Shutdown().Error() }()
		jobs.Go(func() {
			_ = server.RunAsLeader(ctx, func(ctx context.Context, token uint64) {
				mail.send(token, "a report")
				hasSent <- server
				<-resume // A real job stalls by accident, and otherwise returns when ctx is done.
				mail.send(token, "a reminder")
			})
		})
	}

	first := <-hasSent
	if err := first.LeadershipTransfer().Error(); err != nil {
		log.Fatal(err)
	}
	<-hasSent
	stopJobs()
	close(resume)
	jobs.Wait()
	// Unordered output:
	// sent: a report
	// sent: a report
	// refused: a reminder
	// sent: a reminder
}

// startInMemory starts a cluster that needs neither a disk nor a network.
func startInMemory(addresses ...raft.ServerAddress) (servers []*raft.Raft) {
	var transports []*raft.InmemTransport
	for _, address := range addresses {
		_, trans := raft.NewInmemTransport(address)
		for _, other := range transports {
			trans.Connect(other.LocalAddr(), other)
			other.Connect(address, trans)
		}
		transports = append(transports, trans)
	}
	for _, trans := range transports {
		conf := raft.DefaultConfig()
		conf.LocalID, conf.LogOutput = raft.ServerID(trans.LocalAddr()), io.Discard
		store, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		if err := raft.JoinCluster(conf, store, store, snapshots, trans, addresses); err != nil {
			log.Fatal(err)
		}
		server, err := raft.NewRaft(conf, &kv{}, store, store, snapshots, trans)
		if err != nil {
			log.Fatal(err)
		}
		servers = append(servers, server)
	}
	return servers
}
