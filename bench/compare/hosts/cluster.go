package hosts

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A cluster consists of all hosts. It implements [load.Distributed].
type cluster struct {
	groups  int
	first   *local // This is members[0]. All commands are proposed on this host.
	members []member
	turn    atomic.Uint64 // This counter selects the group for the next command.
}

// start opens all hosts, and then starts all groups on them.
func (c *cluster) start(open Open, f load.Flags) error {
	listens, err := load.FreeAddresses(f.Nodes)
	if err != nil {
		return err
	}
	addresses := make([]string, f.Nodes)
	for i, listen := range listens {
		if addresses[i], err = f.Reach(listen); err != nil {
			return err
		}
	}
	for i := range f.Nodes {
		spec := Spec{Index: i, Addresses: addresses, Listen: listens[i], Dir: filepath.Join(f.Dir, strconv.Itoa(i)), Store: f.Store, Groups: c.groups}
		var m member
		if i == 0 || f.Processes == 1 {
			m, err = openLocal(open, spec)
		} else {
			m, err = openRemote(spec)
		}
		if err != nil {
			return fmt.Errorf("host %d: %w", i, err)
		}
		c.members = append(c.members, m)
	}
	c.first = c.members[0].(*local)
	return each(len(c.members), func(i int) error { return c.members[i].startGroups() })
}

func (c *cluster) stop() error {
	return each(len(c.members), func(i int) error { return c.members[i].Close() })
}

// evenLeaders returns the host that should lead each group. It assigns the groups round-robin,
// beginning with the last host.
func (c *cluster) evenLeaders() []int {
	leaders := make([]int, c.groups)
	for group := range leaders {
		leaders[group] = len(c.members) - 1 - group%len(c.members)
	}
	return leaders
}

// arrange transfers leaderships until every host sees leaders[group] as the leader of each group.
func (c *cluster) arrange(leaders []int) error {
	return await("every group has the intended leader", 50*time.Millisecond, func() (bool, error) {
		var pending atomic.Bool
		err := each(len(c.members), func(i int) error {
			done, err := c.members[i].arrange(leaders)
			if !done {
				pending.Store(true)
			}
			return err
		})
		return !pending.Load(), err
	})
}

// Propose implements [load.System].
func (c *cluster) Propose(command []byte) error {
	return c.first.Propose(int(c.turn.Add(1)%uint64(c.groups)), command)
}

// Machines implements [load.System]. It returns nil, because each host reports the combined state
// of its groups through Remotes.
func (c *cluster) Machines() []*load.Machine { return nil }

// Flushes implements [load.System]. It returns 0: each host reports its flushes through Remotes.
func (c *cluster) Flushes() uint64 { return 0 }

// Remotes implements [load.Distributed].
func (c *cluster) Remotes() (all []load.Remote) {
	for _, m := range c.members {
		all = append(all, m)
	}
	return all
}

// each calls do(i) for every i from 0 to n-1, with up to 64 calls running concurrently. It returns
// the first error.
func each(n int, do func(int) error) error {
	errs, slots := make([]error, n), make(chan struct{}, 64)
	var calls sync.WaitGroup
	for i := range n {
		slots <- struct{}{}
		calls.Go(func() {
			errs[i] = do(i)
			<-slots
		})
	}
	calls.Wait()
	return cmp.Or(errs...)
}

// await polls condition until it holds or fails.
func await(what string, interval time.Duration, condition func() (bool, error)) error {
	const timeout = 2 * time.Minute
	for start := time.Now(); time.Since(start) < timeout; time.Sleep(interval) {
		if ok, err := condition(); ok || err != nil {
			return err
		}
	}
	return fmt.Errorf("timed out after %v while waiting until %s", timeout, what)
}
