package main

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// scenario is an interaction that must work between servers of two libraries. Its run function is
// called with two servers: p is the leader or starts the interaction, and q is the other party. The
// function reports whether the intended interaction took place. If the interaction did not happen,
// for example because another server won an election, the scenario is retried. Either way, the
// function leaves the cluster healthy.
type scenario struct {
	name string
	run  play
}

// play is the function that runs a scenario.
type play func(n *nemesis, ctx context.Context, p, q *process) (shown bool, err error)

// led returns a scenario in which f acts on q while p is the leader throughout.
func led(f func(n *nemesis, ctx context.Context, p, q *process) error) play {
	return func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return n.throughout(ctx, p, func() error { return f(n, ctx, p, q) })
	}
}

// changed returns a scenario in which the leader p changes q's membership. The last change
// must leave q a voter.
func changed(changes ...change) play {
	return led(func(n *nemesis, ctx context.Context, _, q *process) error {
		if err := n.change(ctx, q, changes...); err != nil {
			return err
		}
		return n.whole(ctx)
	})
}

// joined returns a scenario in which the leader p replaces q with a new server of the same library,
// and adds the new server by making the given membership changes.
func joined(changes ...change) play {
	return led(func(n *nemesis, ctx context.Context, _, q *process) error { return n.join(ctx, q, changes...) })
}

// succeeded returns a scenario in which f ends p's leadership, and a server of q's library
// must become the next leader.
func succeeded(f func(n *nemesis, ctx context.Context, p *process) (*process, error)) play {
	return func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		if err := n.lead(ctx, p); err != nil {
			return false, err
		}
		next, err := f(n, ctx, p)
		return err == nil && next.library() == q.library(), err
	}
}

// refusesToPass checks that a Propose call on q fails and has no effect. The call must fail because
// q cannot forward commands to the leader p.
func refusesToPass(n *nemesis, ctx context.Context, p, q *process) error {
	res := q.do(ctx, callTimeout, control.Propose, nil, []byte("never applied"))
	if res.Outcome != control.Refused {
		return fmt.Errorf("%s follows a leader that takes no commands from it, and answers a proposal with %+v", q.id, res)
	}
	return nil
}

func follows(n *nemesis, ctx context.Context, _, q *process) error { return n.follow(ctx, q) }

func installs(n *nemesis, ctx context.Context, _, q *process) (bool, error) { return n.lag(ctx, q) }

// elected is the scenario in which p needs q's vote to become the leader.
func elected(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
	other := n.third(p, q)
	if err := n.lead(ctx, other); err != nil {
		return false, err
	}
	return n.elect(ctx, p, q, other)
}

func transferred(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
	if err := n.lead(ctx, p); err != nil {
		return false, err
	}
	next, err := n.handOver(ctx, p, q)
	return next == q, err
}

// caughtUp returns a scenario in which p leads throughout and brings q up to date. f reports
// whether that happened in the intended way, for example by a snapshot.
func caughtUp(f func(n *nemesis, ctx context.Context, p, q *process) (bool, error)) play {
	return func(n *nemesis, ctx context.Context, p, q *process) (meant bool, err error) {
		stayed, err := n.throughout(ctx, p, func() (err error) {
			meant, err = f(n, ctx, p, q)
			return err
		})
		return stayed && meant, err
	}
}

var (
	barely   = []string{"-trailing=1", "-snapshot-threshold=16", "-snapshot-interval=100ms"}
	directly = []string{"-prevote=false"} // the server campaigns without a pre-vote
)

// directed lists the scenarios that can run between any two servers of different libraries.
var directed = []scenario{
	{"replication", led(follows)},
	{"snapshot", caughtUp(installs)},
	{"command that can't be passed on", led(refusesToPass)},
	{"follower stopped and started", led(func(n *nemesis, ctx context.Context, _, q *process) error {
		return n.restart(ctx, q, n.stop)
	})},
	{"large entries", caughtUp((*nemesis).largeEntries)},
	{"demote, promote", changed(demote, addVoter)},
	{"remove, add voter", changed(remove, addVoter)},
	{"remove, add nonvoter, promote", changed(remove, addNonvoter, addVoter)},
	{"new server, voter at once", joined(addVoter)},
	{"transfer to the other", transferred},
	{"election by the other's vote", elected},
}

// alone lists the scenarios in which p must be the only server that runs its library. This
// guarantees that the next leader after p runs the other library. Some slow scenarios are listed
// here only to save time, because each scenario in this list runs just once with each library as
// the leader.
var alone = []scenario{
	{"transfer to anyone", succeeded(func(n *nemesis, ctx context.Context, p *process) (*process, error) {
		return n.handOver(ctx, p, nil)
	})},
	{"leader killed", succeeded((*nemesis).killLeader)},
	{"leader paused", succeeded((*nemesis).pauseLeader)},
	{"leader removes itself", succeeded((*nemesis).removeLeader)},
	{"snapshot, one trailing entry", func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return n.with(ctx, p, barely, func() (bool, error) { return caughtUp(installs)(n, ctx, p, q) })
	}},
	{"Restore by a user", caughtUp((*nemesis).userRestore)},
	{"new server, nonvoter first", joined(addNonvoter, addVoter)},
	{"new server, AddServer", joined(addServer)},
	{"election, no pre-vote asked for", func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return n.with(ctx, p, directly, func() (bool, error) { return elected(n, ctx, p, q) })
	}},
	{"election, voter has no pre-vote", func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return n.with(ctx, q, directly, func() (bool, error) { return elected(n, ctx, p, q) })
	}},
	{"election after a downgrade", func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return n.electAcross(ctx, p, q)
	}},
	{"run on the other's data", func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return true, n.takeOver(ctx, q, p.library())
	}},
	{"RecoverCluster on the other's data", func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return true, n.recoverAll(ctx, q, p.library())
	}},
}

// several are the scenarios for clusters with three or more libraries.
var several = []scenario{
	{"replication, several libraries", led(follows)},
	{"snapshot, several libraries", caughtUp(installs)},
	{"membership, several libraries", changed(demote, addVoter, remove, addVoter)},
	{"transfer, several libraries", transferred},
	{"run on data, several libraries", func(n *nemesis, ctx context.Context, p, q *process) (bool, error) {
		return true, n.takeOver(ctx, q, p.library())
	}},
}

// protocols are the scenarios that mix protocol versions 2 and 3. Each name gives the leader's
// version and then the follower's.
var protocols = struct{ both2, lead2, lead3 scenario }{
	scenario{"protocol 2 leads 2", caughtUp(protocol)},
	scenario{"protocol 2 leads 3", caughtUp(protocol)},
	scenario{"protocol 3 leads 2", caughtUp(protocol)},
}

// protocol exercises membership changes and snapshots, for the scenarios that mix protocol
// versions. It removes q, adds q again, and lets q catch up by a snapshot.
func protocol(n *nemesis, ctx context.Context, _, q *process) (bool, error) {
	if err := n.change(ctx, q, remove, addVoter); err != nil {
		return false, err
	}
	return n.lag(ctx, q)
}

// attempts is the maximum number of tries of a scenario. The run fails if the intended interaction
// takes place in none of them.
const attempts = 6

// show returns a step that repeats a scenario between servers of two libraries until the intended
// interaction takes place. The step then records the scenario in the coverage table.
func (n *nemesis) show(s scenario, from, to library) step {
	return step{s.name, func(ctx context.Context) error {
		for range attempts {
			shown, err := n.try(ctx, s, from, to)
			if err != nil {
				return fmt.Errorf("%s -> %s: %w", from.name, to.name, err)
			}
			if shown {
				return nil
			}
		}
		return fmt.Errorf("%s -> %s: the intended interaction did not take place in %d attempts", from.name, to.name, attempts)
	}}
}

// try plays a scenario once.
func (n *nemesis) try(ctx context.Context, s scenario, from, to library) (bool, error) {
	p, q := n.pair(from, to)
	shown, err := s.run(n, ctx, p, q)
	if shown && err == nil {
		n.c.covered.note(s.name, from, to)
	}
	return shown, err
}

// pair picks a server of each library.
func (n *nemesis) pair(from, to library) (p, q *process) {
	all := n.c.members()
	for _, i := range n.rng.Perm(len(all)) {
		switch r := all[i]; {
		case p == nil && r.library() == from:
			p = r
		case q == nil && r.library() == to:
			q = r
		}
	}
	return p, q
}
