package nodes

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// The cluster suffers one-way and two-way partitions, hung and full disks, hung FSMs,
// restarts, snapshots, leadership transfers and membership changes. At the end every server
// has each acknowledged write, once and in order, and the cluster recovers by itself once the
// faults stop.
func TestNodeChaos(t *testing.T) {
	for seed := range need.Size[uint64](1, 3) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			config := func(conf *raft.Config) {
				conf.SnapshotThreshold, conf.SnapshotInterval, conf.TrailingLogs = 50, 5*time.Second, 20
				conf.PreVoteDisabled = seed%3 == 2
				conf.LeaseReads = seed%2 == 1
			}
			bubble(t, options{size: 5, latency: 2 * time.Millisecond, sync: 3 * time.Millisecond, config: config, prepare: shelves}, func(t *testing.T, c *cluster) {
				m := &mischief{c: c, rng: rand.New(rand.NewPCG(seed, 0))}
				m.run(40 * time.Second)
				// A server that campaigned while cut off may depose one more leader.
				time.Sleep(10 * time.Second)
				c.leader().apply("end")
				m.check(c.converge())
			})
		})
	}
}

// mischief injects random faults into a cluster and writes to it. It does not control the
// order of simultaneous events, so a seed does not replay a run exactly.
type mischief struct {
	c      *cluster
	rng    *rand.Rand
	writes []write
}

type write struct {
	cmd    string
	future raft.ApplyFuture
}

// run writes and injects faults for the duration d, and then repairs everything.
func (m *mischief) run(d time.Duration) {
	next := time.Now()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		m.write()
		if time.Now().After(next) {
			m.happen()
			next = time.Now().Add(time.Duration(m.rng.IntN(2000)) * time.Millisecond)
		}
	}
	m.repair()
}

// write proposes a command on every server that claims to be the leader.
func (m *mischief) write() {
	for _, n := range m.c.nodes {
		if n.State() == raft.Leader {
			cmd := fmt.Sprint(len(m.writes))
			m.writes = append(m.writes, write{cmd, n.Apply([]byte(cmd), 0)})
		}
	}
}

// check verifies that every acknowledged write was applied, once and in order.
func (m *mischief) check(applied []string) {
	t := m.c.t
	acked := slices.DeleteFunc(m.writes, func(w write) bool { return outcome(w.future) != nil })
	slices.SortFunc(acked, func(a, b write) int { return cmp.Compare(a.future.Index(), b.future.Index()) })
	if len(acked) < 100 {
		t.Errorf("only %d writes were acknowledged", len(acked))
	}
	i := 0
	for _, cmd := range applied {
		if i < len(acked) && cmd == acked[i].cmd {
			i++
		}
	}
	if i < len(acked) {
		t.Errorf("%s was acknowledged at index %d, but is missing or out of order", acked[i].cmd, acked[i].future.Index())
	}
	slices.Sort(applied)
	if n := len(slices.Compact(slices.Clone(applied))); n != len(applied) {
		t.Errorf("%d commands were applied twice", len(applied)-n)
	}
}

func (m *mischief) any() *node { return m.c.nodes[m.rng.IntN(len(m.c.nodes))] }

func (m *mischief) happen() {
	a, b := m.any(), m.any()
	switch m.rng.IntN(14) {
	case 0, 1:
		m.c.isolate(a)
	case 2:
		m.c.net.Cut(a.addr, b.addr)
	case 3:
		a.disk.gate.Hold()
	case 4:
		a.disk.fail(errFull)
	case 5:
		a.fsm.apply.Hold()
	case 6:
		a.fsm.persist.Hold()
	case 7:
		a.Snapshot()
	case 8:
		a.LeadershipTransfer()
	case 9:
		a.DemoteVoter(b.id, 0, time.Second)
	case 10:
		a.AddVoter(b.id, b.addr, 0, time.Second)
	default:
		m.repair()
	}
}

// repair ends all faults, and sometimes restarts a server. Membership changes are not undone.
func (m *mischief) repair() {
	m.c.net.Heal()
	for _, n := range m.c.nodes {
		n.disk.gate.Release()
		n.disk.fail(nil)
		n.fsm.apply.Release()
		n.fsm.persist.Release()
	}
	if n := m.any(); m.rng.IntN(2) == 0 {
		n.restart()
	}
}

// A network that loses, duplicates and reorders messages only slows the cluster down. Every
// acknowledged write is applied once and in order, and the cluster is stable as soon as the
// network is.
func TestNodeLossyNetwork(t *testing.T) {
	for seed := range need.Size[uint64](1, 2) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			bubble(t, options{size: 5, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
				c.net.SetLatency(time.Millisecond, 30*time.Millisecond)
				c.net.SetLoss(0.02)
				c.net.SetDuplication(0.2)
				m := &mischief{c: c, rng: rand.New(rand.NewPCG(seed, 0))}
				for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
					m.write()
					if m.rng.IntN(1000) == 0 {
						m.any().restart()
					}
				}
				if counts := c.net.Counts(); counts.Lost < 100 || counts.Duplicated < 500 {
					t.Errorf("the network has lost or duplicated too few messages for a useful test: %+v", counts)
				}
				c.net.SetLoss(0)
				c.net.SetDuplication(0)
				c.leader().apply("end")
				m.check(c.converge())
			})
		})
	}
}
