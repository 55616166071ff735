package raftnode_test

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/certs"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// freeAddrs returns addresses that nobody listens on.
func freeAddrs(t *testing.T, n int) (addrs []string) {
	t.Helper()
	for range n {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		addrs = append(addrs, l.Addr().String())
	}
	return addrs
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// quick are timeouts with which an election takes no second.
func quick() *raft.Config {
	conf := raft.DefaultConfig()
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 200*time.Millisecond, 200*time.Millisecond, 200*time.Millisecond
	return conf
}

func open(t *testing.T, config raftnode.Config) *raftnode.Node {
	t.Helper()
	if config.Raft == nil {
		config.Raft = quick()
	}
	config.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	node, err := raftnode.Open(config, new(rafttest.MockFSM))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stop(t, node) })
	return node
}

func stop(t *testing.T, node *raftnode.Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := node.Shutdown(ctx); err != nil {
		t.Error(err)
	}
}

// propose has a command applied once at least: the outcome is open if it was on its way to a leader that is stopped.
func propose(t *testing.T, node *raftnode.Node, command string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	_, _, err := node.Propose(ctx, []byte(command))
	for err != nil && ctx.Err() == nil {
		_, _, err = node.Propose(ctx, []byte(command))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// A server that has lost its disk joins the cluster of most servers on its list, not another one that is there by mistake.
func TestStrayOnTheList(t *testing.T) {
	addrs, dir := freeAddrs(t, 4), t.TempDir()
	slices.Sort(addrs)
	start := func(i int, join []string) *raftnode.Node {
		return open(t, raftnode.Config{Dir: filepath.Join(dir, fmt.Sprint(i)), ID: fmt.Sprint("n", i), Advertise: addrs[i], Join: join})
	}
	stray := start(0, nil)
	propose(t, stray, "x")
	n1, _, n3 := start(1, addrs[1:]), start(2, addrs[1:]), start(3, addrs[1:])
	propose(t, n1, "a")
	stop(t, n3)
	if err := os.RemoveAll(filepath.Join(dir, "3")); err != nil {
		t.Fatal(err)
	}
	propose(t, start(3, addrs), "b")
	if s := stray.GetConfiguration().Configuration().Servers; len(s) != 1 {
		t.Errorf("it has joined the stray: %+v", s)
	}
}

// Three servers over TCP, with TLS and files: founded, one after the other restarted, one with an empty directory, and
// a fourth one that comes later.
func TestServers(t *testing.T) {
	authority, err := certs.NewAuthority("test")
	if err != nil {
		t.Fatal(err)
	}
	addrs, dir := freeAddrs(t, 4), t.TempDir()
	start := func(i int, join []string) *raftnode.Node {
		id := fmt.Sprintf("n%d", i)
		return open(t, raftnode.Config{
			Dir: filepath.Join(dir, id), ID: id, Advertise: addrs[i], Join: join,
			TLS: &raft.TransportTLS{Config: func() (*tls.Config, error) { return authority.Config(id) }},
		})
	}
	var nodes []*raftnode.Node
	for i := range 3 {
		nodes = append(nodes, start(i, addrs[:3]))
	}
	for i, node := range nodes {
		propose(t, node, fmt.Sprint("through ", i))
	}
	stop(t, nodes[0])
	propose(t, nodes[1], "without the first")
	if err := os.RemoveAll(filepath.Join(dir, "n0")); err != nil {
		t.Fatal(err)
	}
	nodes[0] = start(0, addrs[:3])
	propose(t, nodes[0], "by the first, which has lost its disk")
	nodes = append(nodes, start(3, addrs))
	propose(t, nodes[3], "by a new one")
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(10 * time.Millisecond) {
		servers := nodes[3].GetConfiguration().Configuration().Servers
		if len(servers) == 4 && !slices.ContainsFunc(servers, func(s raft.Server) bool { return s.Suffrage != raft.Voter }) {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("the servers are %+v", servers)
		}
	}
}

// A cluster of one that comes back at another address tells those that join it.
func TestAlone(t *testing.T) {
	dir := t.TempDir()
	node := open(t, raftnode.Config{Dir: dir})
	propose(t, node, "a")
	id := node.Status().ID
	stop(t, node)
	addrs := freeAddrs(t, 2)
	node = open(t, raftnode.Config{Dir: dir, Listen: addrs[0]})
	if got := node.Status().ID; got != id {
		t.Errorf("the server was %s, and is %s", id, got)
	}
	other := open(t, raftnode.Config{Dir: t.TempDir(), Advertise: addrs[1], Join: addrs})
	propose(t, other, "b")
	if got := other.GetConfiguration().Configuration().Servers[0]; got.ID != id || string(got.Address) != addrs[0] {
		t.Errorf("the first server is %+v", got)
	}
}

// A service that adds voters itself, as with hashicorp/raft, may do so for a server that has a list.
func TestAddVoterThatJoins(t *testing.T) {
	addrs := freeAddrs(t, 2)
	first := open(t, raftnode.Config{Dir: t.TempDir(), ID: "a", Advertise: addrs[0]})
	propose(t, first, "a")
	if err := first.AddVoter("b", raft.ServerAddress(addrs[1]), 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
	propose(t, open(t, raftnode.Config{Dir: t.TempDir(), ID: "b", Advertise: addrs[1], Join: addrs}), "b")
}

// The log's directory is gone, and the snapshots are there: such a server has forgotten what it has promised.
func TestLostLogBesideSnapshots(t *testing.T) {
	dir, addrs := t.TempDir(), freeAddrs(t, 1)
	config := raftnode.Config{Dir: dir, ID: "a", Advertise: addrs[0], Join: addrs}
	node := open(t, config)
	propose(t, node, "a")
	if err := node.Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	stop(t, node)
	if err := os.RemoveAll(filepath.Join(dir, "log")); err != nil {
		t.Fatal(err)
	}
	if _, err := raftnode.Open(config, new(rafttest.MockFSM)); err == nil || !strings.Contains(err.Error(), "has lost its StableStore") {
		t.Errorf("got %v", err)
	}
}

func TestNewDirectoryWithOwnSnapshots(t *testing.T) {
	config := raftnode.Config{Dir: filepath.Join(t.TempDir(), "new", "raft")}
	config.Store.Snapshots = raft.NewInmemSnapshotStore()
	propose(t, open(t, config), "a")
}

// A server whose log goes to a writer, as with hashicorp/raft, says there that it has moved.
func TestLogOutput(t *testing.T) {
	dir, addrs := t.TempDir(), freeAddrs(t, 2)
	for _, addr := range addrs {
		conf, log := quick(), new(lockedBuffer)
		conf.LogOutput = log
		node, err := raftnode.Open(raftnode.Config{Dir: dir, Listen: addr, Raft: conf}, new(rafttest.MockFSM))
		if err != nil {
			t.Fatal(err)
		}
		stop(t, node)
		if got := strings.Contains(log.String(), "another address"); got != (addr == addrs[1]) {
			t.Errorf("at %s the log has %q", addr, log)
		}
	}
}

// A server that waits for others can be started without them after all.
func TestAloneAfterAll(t *testing.T) {
	dir, addrs := t.TempDir(), freeAddrs(t, 2)
	stop(t, open(t, raftnode.Config{Dir: dir, Advertise: addrs[0], Join: addrs}))
	propose(t, open(t, raftnode.Config{Dir: dir, Advertise: addrs[0]}), "a")
}

// Two of three servers are lost for ever, with their disks: the third goes on with what it has, and new ones join it.
func TestRecover(t *testing.T) {
	addrs, dir := freeAddrs(t, 3), t.TempDir()
	configOf := func(i int) raftnode.Config {
		return raftnode.Config{Dir: filepath.Join(dir, fmt.Sprint(i)), Advertise: addrs[i], Join: addrs, Raft: quick()}
	}
	var nodes []*raftnode.Node
	for i := range addrs {
		nodes = append(nodes, open(t, configOf(i)))
	}
	propose(t, nodes[0], "a")
	for _, node := range nodes {
		stop(t, node)
	}
	if err := errors.Join(os.RemoveAll(configOf(1).Dir), os.RemoveAll(configOf(2).Dir)); err != nil {
		t.Fatal(err)
	}
	plan, err := raftnode.PlanRecovery(configOf(0))
	if err != nil || plan.LastIndex < 2 || len(plan.Configuration.Servers) != 3 {
		t.Fatalf("the plan is %+v, error %v", plan, err)
	}
	if err := raftnode.Recover(configOf(0), new(rafttest.MockFSM)); err != nil {
		t.Fatal(err)
	}
	fsm := new(rafttest.MockFSM)
	config := configOf(0)
	config.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	first, err := raftnode.Open(config, fsm)
	if err != nil {
		t.Fatal(err)
	}
	defer stop(t, first)
	propose(t, first, "b")
	if got := fmt.Sprintf("%s", fsm.Logs()); got != "[a b]" {
		t.Errorf("the state is %s", got)
	}
	propose(t, open(t, configOf(1)), "c")
	propose(t, open(t, configOf(2)), "d")

	if err := raftnode.Recover(raftnode.Config{Dir: t.TempDir()}, new(rafttest.MockFSM)); err == nil || !strings.Contains(err.Error(), "no server has been started") {
		t.Errorf("a server that never was: %v", err)
	}
}

// What is wrong is said at once, with what to do, and changes nothing.
func TestOpenRefuses(t *testing.T) {
	addrs := freeAddrs(t, 3)
	used, kept := t.TempDir(), t.TempDir()
	running := open(t, raftnode.Config{Dir: used, ID: "a"})
	stop(t, open(t, raftnode.Config{Dir: kept, ID: "a"}))
	old := t.TempDir()
	store, err := raftboltdb.NewBoltStore(filepath.Join(old, "raft.db"))
	if err != nil {
		t.Fatal(err)
	}
	if err := store.SetUint64([]byte("CurrentTerm"), 7); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		what   string
		config raftnode.Config
		want   string
	}{
		{"no directory", raftnode.Config{}, "needs a directory"},
		{"a directory in use", raftnode.Config{Dir: used}, "in use by another process or another store of this one: stop that, or use another directory"},
		{"another server's directory", raftnode.Config{Dir: kept, ID: "b"}, `is the directory of the server "a", and ID is "b": an ID never changes`},
		{"an address of all interfaces", raftnode.Config{Dir: kept, Listen: ":7000"}, "set Advertise to the address at which the other servers do"},
		{"a loopback address", raftnode.Config{Dir: kept, Advertise: addrs[0], Join: []string{addrs[0], "10.0.0.2:7000"}}, "10.0.0.2:7000 can't reach this server"},
		{"no port", raftnode.Config{Dir: kept, Advertise: "db1"}, "missing port"},
		{"a changing port", raftnode.Config{Dir: kept, Advertise: "db1:0", Join: []string{"db1:0"}}, "needs a port that does not change"},
		{"an address in use", raftnode.Config{Dir: kept, Listen: string(running.Status().Address)}, "address already in use"},
		{"a list without the server", raftnode.Config{Dir: kept, Advertise: addrs[0], Join: addrs[1:]}, "without the address of this server"},
		{"a list and no address", raftnode.Config{Dir: kept, Join: addrs}, "set it to the address of this server, which is one of Join"},
		{"two IDs", raftnode.Config{Dir: kept, ID: "b", Raft: &raft.Config{LocalID: "a"}}, "set one of them"},
		{"a store of an older service", raftnode.Config{Dir: old, Store: raftnode.Store{Log: store}}, "set ID to its LocalID"},
		{"another kind of store", raftnode.Config{Dir: old}, "open it with package raftboltdb"},
		{"TLS without an ID", raftnode.Config{Dir: kept, TLS: &raft.TransportTLS{Config: func() (*tls.Config, error) { return nil, nil }}}, "a name of the server's certificate"},
	} {
		node, err := raftnode.Open(tt.config, new(rafttest.MockFSM))
		if err == nil {
			stop(t, node)
		}
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.what, err, tt.want)
		}
	}
	propose(t, running, "still there")
	propose(t, open(t, raftnode.Config{Dir: kept}), "a")
}
