// Package stacks tests the library inside the routers, middleware, loggers, metrics sinks and
// interceptors that Go services commonly use. Run it with `make soak PART=stacks`. The quick suite
// shows the same faults with hand-written wrappers.
package stacks

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// roleVariable makes the test binary act as raftctl or as a server.
const roleVariable = "STACKS_ROLE"

func TestMain(m *testing.M) {
	switch os.Getenv(roleVariable) {
	case "raftctl":
		os.Exit(raftadmin.Main(os.Args[1:]))
	case "server":
		runServer(os.Args[1], os.Args[2], os.Args[3:])
	default:
		m.Run()
	}
}

func commandAs(role string, args ...string) *exec.Cmd {
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), roleVariable+"="+role)
	return cmd
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// await waits until a condition holds.
func await(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting until", what)
		}
	}
}

// text collects the output of several goroutines.
type text struct {
	mu     sync.Mutex
	buffer bytes.Buffer
}

func (t *text) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.buffer.Write(p)
}

func (t *text) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.buffer.String()
}

// noise is an FSM whose snapshots have that many random bytes.
type noise int64

func (noise) Apply(*raft.Log) any { return nil }

func (n noise) Snapshot() (raft.FSMSnapshot, error) {
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := io.CopyN(w, rand.Reader, int64(n)); return err }), nil
}

func (noise) Restore(r io.ReadCloser) error { _, err := io.Copy(io.Discard, r); return err }

// breakableSnapshots is a snapshot store whose readers fail at the last byte while isBroken is set.
type breakableSnapshots struct {
	raft.SnapshotStore
	isBroken *atomic.Bool
}

func (s breakableSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.SnapshotStore.Open(id)
	if err == nil && s.isBroken.Load() {
		state = io.NopCloser(io.MultiReader(io.LimitReader(state, meta.Size-1), iotest.ErrReader(errors.New("input/output error"))))
	}
	return meta, state, err
}

var (
	ids   = []string{"a", "b", "c"}
	quiet = slog.New(slog.DiscardHandler)
)

// cluster has the servers a, b and c on a network in memory.
type cluster struct {
	rafttest.StreamNetwork
	nodes              map[string]*raftnode.Node
	areSnapshotsBroken atomic.Bool
}

func startCluster(t *testing.T, logger *slog.Logger, fsm noise) *cluster {
	c := &cluster{nodes: map[string]*raftnode.Node{}}
	for _, id := range ids {
		store := raftnode.Store{Snapshots: breakableSnapshots{raft.NewInmemSnapshotStore(), &c.areSnapshotsBroken}}
		c.nodes[id] = openNode(t, raftnode.Config{ID: id, Transport: c.Transport(id), Join: ids, Logger: logger, Store: store}, fsm)
	}
	await(t, "all servers are voters", func() bool { return voters(c.nodes["a"]) == len(ids) })
	c.leader(t)
	return c
}

func voters(node *raftnode.Node) (count int) {
	for _, s := range node.GetConfiguration().Configuration().Servers {
		if s.Suffrage == raft.Voter {
			count++
		}
	}
	return count
}

func openNode(t *testing.T, config raftnode.Config, fsm raft.FSM) *raftnode.Node {
	config.Dir = t.TempDir()
	node, err := raftnode.Open(config, fsm)
	must(t, err)
	t.Cleanup(func() { must(t, node.Shutdown(context.Background())) })
	return node
}

// write commits a command through a server. It repeats the command if the leader changes.
func write(t *testing.T, node *raftnode.Node, command []byte) {
	t.Helper()
	await(t, "a write succeeds", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, _, err := node.Propose(ctx, command)
		return err == nil
	})
}

// leader writes through each server, and returns the leader's ID.
func (c *cluster) leader(t *testing.T) string {
	t.Helper()
	for _, node := range c.nodes {
		write(t, node, nil)
	}
	_, id := c.nodes["a"].LeaderWithID()
	return string(id)
}

func (c *cluster) follower(t *testing.T) string {
	return map[string]string{"a": "b", "b": "c", "c": "a"}[c.leader(t)]
}

// startHosts starts the hosts a, b and c with the given groups.
func startHosts(t *testing.T, logger *slog.Logger, groups ...string) ([]*raftgroups.Host, *rafttest.StreamNetwork) {
	var hosts []*raftgroups.Host
	network := new(rafttest.StreamNetwork)
	for _, id := range ids {
		host, err := raftgroups.Open(raftgroups.Config{ID: id, Dir: t.TempDir(), Stream: network.Listen(id), Logger: logger})
		must(t, err)
		t.Cleanup(func() { must(t, host.Close(context.Background())) })
		for _, group := range groups {
			_, err := host.Open(group, noise(1<<20), ids...)
			must(t, err)
		}
		hosts = append(hosts, host)
	}
	for _, group := range groups {
		await(t, "all hosts are voters", func() bool { return voters(hosts[0].Node(group)) == len(ids) })
		write(t, hosts[0].Node(group), nil)
	}
	return hosts, network
}
