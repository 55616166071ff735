package hosts

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A fakeCluster has three hosts with two groups. The hosts apply every command at once.
type fakeCluster struct {
	mu       sync.Mutex
	machines [3][2]*load.Machine
	leaders  [2]int
	shift    int // If shift is 1, the last host applies each command to the wrong group.
}

type fakeHost struct {
	*fakeCluster
	index int
}

func (h fakeHost) Start(group int, m *load.Machine) error { h.machines[h.index][group] = m; return nil }
func (h fakeHost) Flushes() uint64 {
	return h.machines[h.index][0].Count() + h.machines[h.index][1].Count()
}
func (h fakeHost) Close() error { return nil }

func (h fakeHost) Leader(group int) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.leaders[group]
}

func (h fakeHost) Transfer(group, to int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.leaders[group] = to
}

func (h fakeHost) Propose(group int, command []byte) error {
	if h.Leader(group) != h.index {
		return fmt.Errorf("host %d does not lead group %d", h.index, group)
	}
	h.machines[0][group].Apply(command)
	h.machines[1][group].Apply(command)
	h.machines[2][(group+h.shift)%2].Apply(command)
	return nil
}

// The report of each host includes its flushes.
func TestFlushes(t *testing.T) {
	fake := new(fakeCluster)
	c := &cluster{groups: 2}
	err := c.start(func(s Spec) (Host, error) { return fakeHost{fake, s.Index}, nil }, load.Flags{Nodes: 3, Processes: 1})
	if err = errors.Join(err, c.Propose(nil)); err != nil {
		t.Fatal(err)
	}
	for i, host := range c.Remotes() {
		if r, err := host.Report(); err != nil || r.Usage.Flushes != 1 {
			t.Errorf("host %d reports %d flushes and the error %v, want 1 flush", i, r.Usage.Flushes, err)
		}
	}
}

// Before it measures, each workload moves the leadership of every group to the host where the
// workload needs it. A run fails if a host applies a command to the wrong group.
func TestMeasure(t *testing.T) {
	for _, tt := range []struct {
		workload string
		shift    int
		want     string // This must be a substring of fmt.Sprint(err, leaders) after the run.
	}{
		{"write", 0, "<nil> [0 0]"},
		{"write", 1, "but not the same"},
		{"idle", 0, "<nil> [2 1]"},
		{"kill", 0, "not supported"}, // The workload kill needs a process for each host.
		{"read", 0, "not supported"},
	} {
		c := &fakeCluster{leaders: [2]int{1, 2}, shift: tt.shift}
		open := func(s Spec) (Host, error) { return fakeHost{c, s.Index}, nil }
		_, err := Measure(open, load.Flags{Workload: tt.workload, Nodes: 3, Processes: 1, Groups: 2, Clients: 1, Size: 8, Time: time.Millisecond})
		if got := fmt.Sprint(err, c.leaders); !strings.Contains(got, tt.want) {
			t.Errorf("%s with shift %d: %s, want %s", tt.workload, tt.shift, got, tt.want)
		}
	}
}
