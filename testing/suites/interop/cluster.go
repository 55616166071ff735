package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// cluster holds the servers and their last known statuses. The goroutines that watch starts, one
// per server, update the statuses, and all other goroutines only read them.
type cluster struct {
	*child.Monitor[*process, seen]
	dir     string
	byAddr  bool // server IDs are addresses, as protocol versions below 3 require
	flags   func(lib string) []string
	covered *coverage

	mu      sync.Mutex
	procs   []*process // the current members; the slice is replaced, never modified in place
	laidOut int        // how many servers have been created
	gone    []former
	leaders leaders
	stats   stats
}

// seen is the latest status that a server reported, with the time at which the status was
// requested.
type seen struct {
	control.Status
	child.Poll
}

func (s seen) Leads() (uint64, bool) { return s.Term, s.State == "Leader" }

// former is a server that was permanently removed, with the commands that it had applied.
type former struct {
	id      string
	applied []control.Record
}

const (
	pollTimeout = 2 * time.Second
	// fresh is the maximum age of a status that still counts as current.
	fresh = 500 * time.Millisecond
)

// newCluster creates one server for each library name in o.mix, without starting it.
func newCluster(dir string, o options, libs map[string]library) (*cluster, error) {
	c := &cluster{dir: dir, byAddr: o.byAddr, flags: o.flags, covered: o.covered, stats: newStats()}
	c.Monitor = child.NewMonitor[*process, seen](c.members, c.describe, fresh, recovery)
	var first []string
	for _, name := range o.mix {
		p, err := c.layOut(libs[name])
		if err != nil {
			return nil, err
		}
		p.setFlags(o.flags(name))
		first = append(first, p.id+"="+p.addr)
		c.procs = append(c.procs, p)
	}
	for _, p := range c.procs {
		p.bootstrap = strings.Join(first, ",")
	}
	return c, nil
}

// layOut makes a server with an ID, an address and a directory of its own.
func (c *cluster) layOut(lib library) (*process, error) {
	addr, err := child.FreeAddr()
	if err != nil {
		return nil, err
	}
	c.laidOut++
	name := fmt.Sprintf("n%d", c.laidOut)
	p := &process{id: name, addr: addr, dir: filepath.Join(c.dir, name), lib: lib}
	p.LogPath = filepath.Join(p.dir, "log")
	if c.byAddr {
		p.id = addr
	}
	return p, os.MkdirAll(p.dir, 0o755)
}

// members returns the servers that currently belong to the test cluster.
func (c *cluster) members() []*process {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.procs
}

// setMembers sets the servers that clients, waits and checks use. It does not change the Raft
// configuration.
func (c *cluster) setMembers(members []*process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.procs = members
}

// add creates a server with the same flags and library as the given server. The new server is not
// in any Raft configuration yet, but the clients, the wait functions and the checks now include it.
func (c *cluster) add(ctx context.Context, like *process) (*process, error) {
	p, err := c.layOut(like.library())
	if err != nil {
		return nil, err
	}
	p.setFlags(like.flags())
	c.mu.Lock()
	c.procs = append(slices.Clip(c.procs), p)
	c.mu.Unlock()
	c.watch(ctx, p)
	return p, nil
}

// retire kills p permanently, and remembers the commands that it had applied.
func (c *cluster) retire(ctx context.Context, p *process) error {
	recs, err := p.applied(ctx)
	if err != nil {
		return fmt.Errorf("reading the applied commands of %s: %w", p.id, err)
	}
	c.mu.Lock()
	c.gone = append(c.gone, former{p.id, recs})
	c.procs = slices.DeleteFunc(slices.Clone(c.procs), func(q *process) bool { return q == p })
	c.mu.Unlock()
	return p.Kill()
}

// retired returns the servers that were permanently removed.
func (c *cluster) retired() []former {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clip(c.gone)
}

// count updates the statistics under the lock.
func (c *cluster) count(change func(*stats)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(&c.stats)
}

// killAll ends every process.
func (c *cluster) killAll() {
	for _, p := range c.members() {
		c.Fail(p.Kill())
	}
}

// watch starts to poll p's status until ctx ends, and passes each status to learn.
func (c *cluster) watch(ctx context.Context, p *process) {
	c.Watch(ctx, p, func(poll child.Poll) {
		if st, err := p.status(ctx, pollTimeout); err == nil {
			c.learn(p, seen{st, poll})
		}
	})
}

// learn records and checks a server's status. If the server's term has decreased, the run fails,
// unless the server runs hashicorp/raft. That library is known to have this bug, because a slow
// write of an older term can overwrite the term of a heartbeat, so the decrease is only counted.
func (c *cluster) learn(p *process, now seen) {
	lib := p.library()
	c.mu.Lock()
	isNew, err := c.leaders.see(now.Status)
	if isNew {
		c.stats.elected[lib.name]++
	}
	old := c.Record(p, now)
	if errors.Is(err, errTermFell) && lib.peer() && old.Run == now.Run {
		c.stats.fallen++
		err = nil
	}
	if old.Run == now.Run && now.Installs > old.Installs || old.Run != now.Run && now.Installs > 0 {
		c.noteInstall(p, now, max(now.Installs-old.Installs, 1))
	}
	c.mu.Unlock()
	if err != nil {
		c.Fail(fmt.Errorf("%s (%s): %w", p.id, lib.name, err))
	}
}

// noteInstall records in the statistics that p has installed n snapshots. There is a separate count
// for each combination of the leader's library and p's library.
func (c *cluster) noteInstall(p *process, now seen, n int) {
	from := "unknown"
	for _, q := range c.procs {
		if q.id == now.Leader {
			from = q.library().name
		}
	}
	c.stats.installs[from+" -> "+p.library().name] += n
}

// describe returns the state of all servers, one line each.
func (c *cluster) describe() string {
	var b strings.Builder
	for _, p := range c.members() {
		s, up := c.Last(p)
		fmt.Fprintf(&b, "  %s %-14s up=%-5v %-9s term=%d leader=%-3s log=%d..%d commit=%d applied=%d count=%d chain=%s snapshot=%d seen %v ago %v\n",
			p.id, p.library().name, up, s.State, s.Term, s.Leader, s.First, s.Last, s.Commit, s.Applied, s.Count,
			s.Chain, s.Snapshot, time.Since(s.At).Round(time.Millisecond), s.Servers)
	}
	return b.String()
}
