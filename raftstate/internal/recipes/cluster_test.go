package recipes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/raftstate/internal/servers"
)

// A board is the state of some version.
type board interface{ score(name string) uint64 }

// A handler answers a client's request with a receipt.
type handler[S any] func(ctx context.Context, r *raftstate.Replica[S], key string, request Add) (uint64, error)

// A binary starts a server of one version of the service.
type binary func(raftnode.Config) (*server, error)

// A server hides the type of its state, which differs between binaries.
type server struct {
	node    *raftnode.Node
	replica any
	add     func(ctx context.Context, key string, request Add) (uint64, error)
	read    func(context.Context) (board, error)
}

func build[S board](handle handler[S], versions ...raftstate.Commands) binary {
	machine := raftstate.New[S]("board", versions...)
	return func(config raftnode.Config) (*server, error) {
		r, err := machine.Open(config)
		if err != nil {
			return nil, err
		}
		return &server{
			node:    r.Node,
			replica: r,
			add: func(ctx context.Context, key string, request Add) (uint64, error) {
				return handle(ctx, r, key, request)
			},
			read: func(ctx context.Context) (board, error) { return r.Read(ctx) },
		}, nil
	}
}

// A cluster is three servers and their clients, in virtual time. Unlike those of a
// statetest.Cluster, the servers have different types of state, and a story may expect a halt.
type cluster struct {
	ctx        context.Context // The first failure ends the context, and is its cause.
	fail       context.CancelCauseFunc
	goroutines sync.WaitGroup
	servers    *servers.Set[server]
	latest     binary // The binary that was started last.
	load
}

// run runs a story, and returns the first failure. No server may halt, no write may be lost or
// applied twice, and the digests must be equal, also after a replay and after a snapshot.
func run(ctx context.Context, story func(*cluster)) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	c := &cluster{scores: map[string]uint64{}}
	c.servers = servers.New(3, slog.New(slog.DiscardHandler), func(s *server) *raftnode.Node { return s.node })
	c.ctx, c.fail = context.WithCancelCause(ctx)
	c.servers.Network.SetLatency(time.Millisecond, 5*time.Millisecond)
	c.goroutines.Go(func() {
		story(c)
		c.compare()
		c.stopClients()
		c.snapshot()
		c.servers.Stores[0].Snapshots = raft.NewInmemSnapshotStore() // This server replays the whole log.
		c.rollOut(c.latest)
		c.checkWrites()
		c.fail(errPassed)
	})
	c.goroutines.Wait()
	c.clients.Wait()
	c.servers.Close()
	if err := context.Cause(c.ctx); err != errPassed {
		return err
	}
	return nil
}

var errPassed = errors.New("the story has passed")

// must fails the story and ends the calling goroutine, unless err is nil.
func (c *cluster) must(err error) {
	if errors.Is(err, raft.ErrDiverged) { // the servers have compared their states by themselves
		err = fmt.Errorf("the states differ: %w", err)
	}
	if err != nil {
		c.fail(err)
		runtime.Goexit()
	}
}

func (c *cluster) failf(format string, args ...any) { c.must(fmt.Errorf(format, args...)) }

func (c *cluster) expect(err, want error) {
	if !errors.Is(err, want) {
		c.failf("got the error %v, want %v", err, want)
	}
}

// found starts the servers and the clients.
func (c *cluster) found(b binary) {
	for i := range c.servers.Replicas {
		c.start(i, b)
	}
	c.startClients()
	c.compare()
}

// start starts server i, which runs until it is restarted or the story ends.
func (c *cluster) start(i int, b binary) {
	c.must(c.servers.Start(i, b))
	s := c.servers.At(i)
	c.latest = b
	c.goroutines.Go(func() {
		select {
		case <-c.ctx.Done():
		case <-s.node.Done():
		}
		if err := s.node.Err(); err != nil {
			c.fail(fmt.Errorf("server %d has halted: %w", i, err))
		}
		_ = s.node.Shutdown(context.Background()) // The story has no more use for the server.
	})
}

func (c *cluster) restart(i int, b binary) {
	c.must(c.servers.At(i).node.Shutdown(c.ctx))
	time.Sleep(time.Second)
	c.start(i, b)
	c.compare()
}

func (c *cluster) rollOut(b binary) {
	for i := range c.servers.Replicas {
		c.restart(i, b)
	}
}

func (c *cluster) snapshot() {
	for i := range c.servers.Replicas {
		c.must(c.servers.At(i).node.Snapshot().Error())
	}
}

// compare lets all servers work for a while, and then compares their digests.
func (c *cluster) compare() {
	for i := range c.servers.Replicas {
		_, err := c.servers.At(i).read(c.ctx)
		c.must(err)
	}
	time.Sleep(2 * time.Second)
	result, err := c.servers.At(0).node.CompareStates(c.ctx)
	c.must(err)
	if len(result.Missing) > 0 {
		c.failf("servers were not compared: %v", result.Missing)
	}
	if len(result.Equal) != 1 {
		c.failf("the states differ: %v", result.Equal)
	}
}

func replica[S any](c *cluster, i int) *raftstate.Replica[S] {
	return c.servers.At(i).replica.(*raftstate.Replica[S])
}

// call calls a command on the server that is upgraded first.
func call[S, R any](c *cluster, command raftstate.Command[S, R]) error {
	_, err := raftstate.Call(c.ctx, replica[S](c, 0), command)
	return err
}

func read[S any](c *cluster) S {
	s, err := replica[S](c, 0).Read(c.ctx)
	c.must(err)
	return s
}
