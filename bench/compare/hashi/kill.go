package hashi

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// kill measures the time from killing the leader's process to the next successful write. It kills
// at least one leader, and repeats until the benchmark's duration has passed. Each node runs in its
// own process.
func kill(lib Library, f load.Flags) (load.Metrics, error) {
	if f.Nodes < 3 || f.Processes != f.Nodes || f.Store == "mem" || f.Transport != "" {
		return nil, fmt.Errorf("kill with %d nodes in %d processes on store %s: %w", f.Nodes, f.Processes, f.Store, load.ErrUnsupported)
	}
	all, err := specs(f)
	if err != nil {
		return nil, err
	}
	c := &cluster{}
	for _, s := range all {
		r, err := startRemote(s)
		if err != nil {
			return nil, errors.Join(err, c.stop())
		}
		c.remotes = append(c.remotes, r)
	}
	m, err := c.killLeaders(f)
	return m, errors.Join(err, c.stop())
}

func (c *cluster) killLeaders(f load.Flags) (load.Metrics, error) {
	if err := c.begin(); err != nil {
		return nil, err
	}
	command := make([]byte, f.Size)
	leader, err := c.nextLeader(c.remotes, command)
	if err != nil {
		return nil, err
	}
	var outages []time.Duration
	for begin := time.Now(); len(outages) == 0 || time.Since(begin) < f.Time; {
		start := time.Now()
		if err := leader.child.Kill(); err != nil {
			return nil, fmt.Errorf("killing the leader: %w", err)
		}
		dead := leader
		others := slices.DeleteFunc(slices.Clone(c.remotes), func(r *remote) bool { return r == dead })
		if leader, err = c.nextLeader(others, command); err != nil {
			return nil, err
		}
		outages = append(outages, time.Since(start))
		if err := dead.resume(); err != nil {
			return nil, fmt.Errorf("starting the old leader again: %w", err)
		}
		if err := c.agree(leader, command); err != nil {
			return nil, err
		}
	}
	slices.Sort(outages)
	return load.Metrics{
		"seconds": outages[len(outages)/2].Seconds(),
		"deaths":  float64(len(outages)),
		"p50":     float64(outages[len(outages)/2].Microseconds()),
		"p90":     float64(outages[len(outages)*9/10].Microseconds()),
		"max":     float64(outages[len(outages)-1].Microseconds()),
	}, nil
}

// nextLeader sends writes to all given nodes, and returns the first node on which a write succeeds.
func (c *cluster) nextLeader(nodes []*remote, command []byte) (*remote, error) {
	found := make(chan *remote, len(nodes))
	over := make(chan struct{})
	ended := make(chan struct{})
	for _, r := range nodes {
		go func() {
			defer func() { ended <- struct{}{} }()
			for {
				if r.write(command) == nil {
					found <- r
					return
				}
				select {
				case <-over:
					return
				case <-time.After(pause):
				}
			}
		}()
	}
	defer func() {
		close(over)
		for range nodes {
			<-ended
		}
	}()
	select {
	case r := <-found:
		return r, nil
	case <-time.After(patience):
		return nil, fmt.Errorf("no node accepted a write within %v", patience)
	}
}

// agree writes one command and waits until all nodes have applied it, so that the cluster is
// healthy before the next kill.
func (c *cluster) agree(leader *remote, command []byte) error {
	if err := leader.write(command); err != nil {
		return fmt.Errorf("writing through the leader: %w", err)
	}
	return await("all nodes have applied the same", func() (bool, error) {
		counts, err := c.counts()
		return err == nil && slices.Min(counts) == slices.Max(counts), err
	})
}
