package hosttest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file simulates one Raft group: its members, its clients, and the moves of its replicas from
// host to host.

// simGroup is one simulated Raft group, from its creation to its deletion.
type simGroup struct {
	fleet       *fleet
	name        string
	history     *rafttest.History
	ledger      ledger
	endClients  context.CancelFunc
	isRestoring atomic.Bool

	// Owned by the goroutine that injects faults.
	members []*machine

	// joining and leaving are the hosts that a replica is moving to and from; each becomes nil once
	// it has joined or left.
	joining, leaving *machine

	// chosen is the hosts to which a caller has asked to transfer the leadership.
	chosen map[*machine]bool

	isFounded bool // all initial members have become voters

	// isWhole is true if all members have become voters, and none has lost data since.
	isWhole bool
}

const clientsPerGroup = 2

// found creates a group: it chooses the group's hosts, and starts its clients.
func (f *fleet) found(name string) *simGroup {
	g := &simGroup{fleet: f, name: name, history: rafttest.NewHistory(), ledger: ledger{at: map[uint64]ledgerLine{}}, chosen: map[*machine]bool{}}
	for _, i := range f.rng.Perm(len(f.hosts))[:replicasPerGroup] {
		g.members = append(g.members, f.hosts[i])
	}
	f.tell("%s is founded on %v", g, g.members)
	ctx, cancel := context.WithCancel(context.Background())
	g.endClients = cancel
	for client := range clientsPerGroup {
		rng := f.fork()
		f.calls.Go(func() { g.runClient(ctx, rng, client) })
	}
	return g
}

func (g *simGroup) String() string { return g.name }

func (g *simGroup) addresses() (all []string) {
	for _, m := range g.members {
		all = append(all, m.id)
	}
	return all
}

// runClient sends reads and writes to random hosts that run the group, including former members.
// Occasional long pauses let the group become idle.
func (g *simGroup) runClient(ctx context.Context, rng *rand.Rand, client int) {
	for {
		pause := sim.Around(rng, g.fleet.opts.Pace)
		if rng.IntN(25) == 0 {
			pause = 20 * time.Second
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		hosts := slices.DeleteFunc(slices.Clone(g.fleet.hosts), func(m *machine) bool { return m.replica(g) == nil })
		if len(hosts) == 0 {
			continue
		}
		call, cancel := context.WithTimeout(ctx, sim.Around(rng, 4*time.Second))
		if r := sim.Pick(rng, hosts...).replica(g); r != nil && rng.IntN(3) == 0 {
			_ = g.read(call, r, rng, client) // the history records the error
		} else if r != nil {
			_ = g.write(call, r, rng, client, rng.IntN(sim.Pick(rng, 1<<10, 1<<10, 4<<10, 16<<10)))
		}
		cancel()
	}
}

// write proposes a command. The padding enlarges the entry, so that the log and the host's memory
// budget fill up.
func (g *simGroup) write(ctx context.Context, r *simReplica, rng *rand.Rand, client, padding int) error {
	op := g.history.Begin(rafttest.Operation{Client: client, Server: r.fsm.server, Command: g.fleet.opts.Command(rng, g.name)})
	result, index, err := r.Propose(ctx, wrapCommand(op, padding))
	g.end(op, r, result, index, err)
	return err
}

func (g *simGroup) read(ctx context.Context, r *simReplica, rng *rand.Rand, client int) error {
	call := rafttest.Operation{Client: client, Server: r.fsm.server, Kind: rafttest.Read, Via: "ReadIndex"}
	if query := g.fleet.opts.Query; query != nil {
		call.Query = query(rng, g.name)
	}
	op := g.history.Begin(call)
	_, err := r.ReadIndex(ctx)
	var result any
	if err == nil {
		result, err = r.fsm.read(op.Query)
	}
	g.end(op, r, result, 0, err)
	return err
}

var errProcessEnded = errors.New("the process has ended")

// end records the result of a call. If the replica's process has ended, the outcome counts as
// unknown, because a real client would not have received the response.
func (g *simGroup) end(op *rafttest.Operation, r *simReplica, result any, index uint64, err error) {
	if r.process.hasEnded() {
		err = errProcessEnded
	}
	g.history.End(op, func(op *rafttest.Operation) {
		op.Outcome, op.Result, op.Index, op.Err = rafttest.OutcomeOf(err), result, index, err
	})
}

// leader returns a host that believes it leads the group, and that host's replica.
func (g *simGroup) leader() (*machine, *simReplica) {
	for _, m := range g.members {
		if r := m.replica(g); r != nil && r.State() == raft.Leader {
			return m, r
		}
	}
	return nil, nil
}

// advanceMove continues moving a replica between hosts: once the new host is a voter, it removes
// the old host from the group.
func (g *simGroup) advanceMove() {
	if m := g.joining; m != nil {
		r := m.replica(g)
		if r == nil || within(0, func(ctx context.Context) error { return r.process.WaitJoined(ctx, g.name) }) != nil {
			return
		}
		g.fleet.tell("%s votes in %s", m, g)
		g.joining = nil
	}
	if g.leaving == nil {
		return
	}
	others := slices.DeleteFunc(slices.Clone(g.members), func(m *machine) bool { return m == g.leaving })
	r := sim.Pick(g.fleet.rng, others...).replica(g)
	if r != nil && within(time.Second, func(ctx context.Context) error { return r.HaveServerRemoved(ctx, raft.ServerID(g.leaving.id)) }) == nil {
		g.fleet.tell("%s has left %s", g.leaving, g)
		g.leaving.drop(g)
		g.members, g.leaving = others, nil
	}
}

// checkWhole returns nil if every member serves reads and has a configuration in which all members
// are voters.
func (g *simGroup) checkWhole() error {
	if g.leaving != nil {
		return fmt.Errorf("%s has not finished its move from %s%s", g, g.leaving, g.describe())
	}
	for _, m := range g.members {
		r := m.replica(g)
		if r == nil {
			return fmt.Errorf("%s does not run on %s", g, m)
		}
		if err := within(time.Second, func(ctx context.Context) error { _, err := r.ReadIndex(ctx); return err }); err != nil {
			return fmt.Errorf("a read of %s failed on %s: %w%s", g, m, err, g.describe())
		}
		members := r.Status().Members
		if len(members) != len(g.members) || slices.ContainsFunc(members, func(m raft.Member) bool { return !m.Voter }) {
			return fmt.Errorf("%s on %s does not have exactly the voters %v%s", g, m, g.members, g.describe())
		}
	}
	g.isFounded, g.isWhole = true, true
	return nil
}

// describe returns a line for each running replica.
func (g *simGroup) describe() (text string) {
	for _, m := range g.members {
		if r := m.replica(g); r != nil {
			s := r.Status()
			text += fmt.Sprintf("\n%s: %v in term %d, leader %q, snapshot %d, applied %d, commit %d, last %d;", m, s.Role, s.Term, s.Leader.ID,
				s.SnapshotIndex, s.AppliedIndex, s.CommitIndex, s.LastIndex)
			for _, member := range s.Members {
				text += fmt.Sprintf(" %s voter=%t", member.ID, member.Voter)
			}
		}
	}
	return text
}
