package recipes

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// A load is the clients of a cluster, and what they have been told.
type load struct {
	clients    sync.WaitGroup
	isStopping atomic.Bool
	requests   atomic.Int64

	mu     sync.Mutex
	writes []write
	scores map[string]uint64
}

// A write is an acknowledged request.
type write struct {
	key     string
	request Add
	receipt uint64
}

func playerName(i int) string { return fmt.Sprint("player", i) }

func (c *cluster) startClients() {
	for range 3 {
		c.clients.Go(func() {
			for i := 0; !c.isStopping.Load(); i++ {
				c.must(c.add(Add{playerName(i % 10), 1}))
				time.Sleep(300 * time.Millisecond)
			}
		})
	}
}

func (c *cluster) stopClients() {
	c.isStopping.Store(true)
	c.clients.Wait()
}

// add sends a new request to one server, and repeats it on the next, as if the answer were lost. So
// during a rollout, retries go from old servers to new ones, and from new ones to old ones.
func (c *cluster) add(request Add) (err error) {
	n := int(c.requests.Add(1))
	w := write{key: fmt.Sprint(n), request: request}
	if w.receipt, err = c.send(n, w); err != nil {
		return err
	}
	c.credit(request.Name, request.Points)
	c.repeat(n+1, w)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writes = append(c.writes, w)
	return nil
}

// credit raises the score that a player must have in the end.
func (c *cluster) credit(name string, points uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scores[name] += uint64(points)
}

// send sends a request to the nth server, and to the next one only if that server is down.
func (c *cluster) send(n int, w write) (uint64, error) {
	c.must(c.ctx.Err())
	s := c.servers.At(n)
	receipt, err := s.add(c.ctx, w.key, w.request)
	if errors.Is(err, raft.ErrRaftShutdown) {
		time.Sleep(10 * time.Millisecond)
		return c.send(n+1, w)
	}
	return receipt, err
}

func (c *cluster) repeat(n int, w write) {
	receipt, err := c.send(n, w)
	c.must(err)
	if receipt != w.receipt {
		c.failf("the request %s was applied twice, at %d and %d", w.key, w.receipt, receipt)
	}
}

// checkWrites repeats every request, and then checks the scores on each server.
func (c *cluster) checkWrites() {
	for n, w := range c.writes {
		c.repeat(n, w)
	}
	for i := range c.servers.Replicas {
		s, err := c.servers.At(i).read(c.ctx)
		c.must(err)
		for name, want := range c.scores {
			if got := s.score(name); got != want {
				c.failf("%s has %d points, want %d", name, got, want)
			}
		}
	}
}
