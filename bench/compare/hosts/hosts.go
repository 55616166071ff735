// Package hosts measures libraries that run many Raft groups in one process. A host is a server
// that has a replica of every group. A benchmark program implements [Host], and passes the
// constructor of its Host to [Measure] and [Serve].
//
// Host 0 runs in the measuring process, together with the clients. By default the other hosts run
// there too. With -processes, each of the other hosts runs in its own child process.
package hosts

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A Host is a server that runs one replica of every group. Hosts and groups are numbered from 0.
// All methods except Close are called concurrently.
type Host interface {
	// Start starts this host's replica of a group. The replica applies the group's commands to
	// machine.
	Start(group int, machine *load.Machine) error

	// Leader returns the host that leads a group as far as this host knows, or -1.
	Leader(group int) int

	// Transfer tries to move the leadership of a group from this host to another. The caller checks
	// the result.
	Transfer(group, to int)

	// Propose returns when this host has applied the command.
	Propose(group int, command []byte) error

	// Flushes returns how often the host has waited for its disk, or 0 if the library does not
	// count that.
	Flushes() uint64

	Close() error
}

// A Spec describes one host.
type Spec struct {
	Index     int
	Addresses []string // These are the addresses of all hosts, by index.
	Listen    string   // The host listens here, which differs from its address if it has a relay.
	Dir       string
	Store     string
	Groups    int
}

// Open starts a host without groups. It returns [load.ErrUnsupported] for a store that the library
// lacks.
type Open func(Spec) (Host, error)

// Measure runs the workload that f names: write, idle or kill. Without -groups there is one group.
func Measure(open Open, f load.Flags) (_ load.Metrics, err error) {
	workload := workloads[f.Workload]
	switch {
	case f.Nodes < 1 || f.Groups < 0:
		return nil, fmt.Errorf("-nodes %d -groups %d: -nodes must be positive, and -groups must not be negative", f.Nodes, f.Groups)
	case workload == nil:
		return nil, fmt.Errorf("workload %q: %w", f.Workload, load.ErrUnsupported)
	case f.Transport != "" || f.State != 0:
		return nil, fmt.Errorf("-transport and -state: %w", load.ErrUnsupported)
	case f.Processes != 1 && f.Processes != f.Nodes, f.Workload == "kill" && f.Processes < 3:
		return nil, fmt.Errorf("%s with %d nodes in %d processes: %w", f.Workload, f.Nodes, f.Processes, load.ErrUnsupported)
	}
	c := &cluster{groups: max(f.Groups, 1)}
	defer func() { err = errors.Join(err, c.stop()) }()
	if err := c.start(open, f); err != nil {
		return nil, err
	}
	return workload(c, f)
}

var workloads = map[string]func(*cluster, load.Flags) (load.Metrics, error){"write": write, "idle": idle, "kill": kill}

// write sends commands to the groups in turn. Host 0 leads all groups, so no command is forwarded.
func write(c *cluster, f load.Flags) (load.Metrics, error) {
	if err := c.arrange(make([]int, c.groups)); err != nil {
		return nil, err
	}
	return load.Write(c, f.Options())
}

// idle measures a cluster without client requests, in which every host leads an equal share of the
// groups.
func idle(c *cluster, f load.Flags) (load.Metrics, error) {
	if err := c.arrange(c.evenLeaders()); err != nil {
		return nil, err
	}
	return load.Idle(c, f.Options())
}

// kill spreads the leaderships evenly over the hosts, and then kills the last host's process. It
// measures the time until host 0 knows new leaders for the groups that the killed host led. The
// metric "p50" is the time for half of those groups, and the metric "seconds" is the time for all
// of them.
func kill(c *cluster, f load.Flags) (load.Metrics, error) {
	leaders, victim := c.evenLeaders(), len(c.members)-1
	if err := c.arrange(leaders); err != nil {
		return nil, err
	}
	var leaderless []int
	for group, leader := range leaders {
		if leader == victim {
			leaderless = append(leaderless, group)
		}
	}
	time.Sleep(f.Time / 5) // This is the warm-up, as in every workload.

	child, start := c.members[victim].(remote).child, time.Now()
	c.members = c.members[:victim]
	if err := child.Kill(); err != nil {
		return nil, err
	}
	var times []time.Duration
	err := await("every group has a new leader", time.Millisecond, func() (bool, error) {
		leaderless = slices.DeleteFunc(leaderless, func(group int) bool {
			leader := c.first.Leader(group)
			if leader < 0 || leader == victim {
				return false
			}
			times = append(times, time.Since(start))
			return true
		})
		return len(leaderless) == 0, nil
	})
	if err != nil {
		return nil, err
	}
	return load.Metrics{"seconds": times[len(times)-1].Seconds(), "p50": float64(times[len(times)/2].Microseconds())}, nil
}
