package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// This file has the scenarios in which two servers of this library call CompareStates and
// RequireVersion, while the third server's library supports neither call.

const (
	guardsUnused     = "version announced, nothing changes"
	tooOld           = "RequireVersion names the old server"
	notCompared      = "CompareStates names the old server"
	guardsAfterwards = "version required after an upgrade"

	versionFlag    = "-version=2"
	comparableFlag = "-comparable"
)

// guardJobs returns the test jobs, one per cluster, that together cover all entries of guardCells.
func guardJobs(others []string) []job {
	var all []job
	for _, name := range others {
		all = append(all, job{"guards " + name, []string{name, ours, ours}, func(o *options) {
			o.story, o.ourFlags, o.duration = guards, []string{versionFlag}, 0
		}})
	}
	return all
}

// guardCells returns the coverage table entries for CompareStates and RequireVersion in clusters
// that include one of the given libraries.
func guardCells(others []string) []cell {
	var cells []cell
	for _, name := range others {
		for _, scenario := range []string{guardsUnused, tooOld, notCompared} {
			cells = append(cells, cell{scenario, ours, name}, cell{scenario, name, ours})
		}
		cells = append(cells, cell{guardsAfterwards, ours, name})
	}
	return cells
}

// guards returns the steps that test CompareStates and RequireVersion in a cluster whose first
// server runs a library without these calls.
func guards(s *session) []step {
	n, members := s.nemesis, s.c.members()
	old, own := members[0], members[1:]
	other := old.library()
	underEither := func(name string, f func(n *nemesis, ctx context.Context, leader, old *process, own []*process) error) []step {
		sc := scenario{name, led(func(n *nemesis, ctx context.Context, p, _ *process) error { return f(n, ctx, p, old, own) })}
		return []step{n.show(sc, s.libs[ours], other), n.show(sc, other, s.libs[ours])}
	}
	beComparable := func(servers ...*process) step {
		return step{"make FSMs comparable", func(ctx context.Context) error {
			for _, p := range servers {
				p.setFlags(append(p.flags(), comparableFlag))
				if err := n.restart(ctx, p, n.stop); err != nil {
					return err
				}
			}
			return nil
		}}
	}
	return slices.Concat(
		underEither(guardsUnused, nothingChanges),
		underEither(tooOld, refusesVersion),
		[]step{{"go back and forth", func(ctx context.Context) error { return n.takeOver(ctx, own[0], other) }}, beComparable(own...)},
		underEither(notCompared, comparesWithout),
		[]step{
			s.roll(s.libs[ours], n.stop), beComparable(old),
			{"require and compare", func(ctx context.Context) error { return n.guardAll(ctx) }},
			{"go back after the gate", func(ctx context.Context) error { return n.starve(ctx, old, own[0], other) }},
			s.shown(guardsAfterwards),
		})
}

// nothingChanges checks that all servers apply commands, and that no server reports a required
// version or a past comparison of FSM states.
func nothingChanges(n *nemesis, ctx context.Context, _, old *process, own []*process) error {
	for _, p := range append([]*process{old}, own...) {
		if err := n.follow(ctx, p); err != nil {
			return err
		}
		if st, _ := n.c.Last(p); st.Required != 0 || st.Compared != 0 {
			return fmt.Errorf("%s requires version %d, and knows of a comparison at %d", p.id, st.Required, st.Compared)
		}
	}
	return nil
}

// onEach sends a control request to each server, and repeats the request until isWanted accepts the
// result. The retries are needed because a few requests may fail during an election.
func (n *nemesis) onEach(ctx context.Context, servers []*process, path string, isWanted func(control.Result) bool) error {
	for _, p := range servers {
		var res control.Result
		err := n.c.Await(ctx, p.id+" answers "+path, func() bool {
			res = p.do(ctx, callTimeout, path, nil, nil)
			return isWanted(res)
		})
		if err != nil {
			return fmt.Errorf("the last answer is %+v: %w", res, err)
		}
	}
	return nil
}

// refusesVersion checks that RequireVersion fails and changes nothing. The error must name the
// server that runs the old library.
func refusesVersion(n *nemesis, ctx context.Context, leader, old *process, own []*process) error {
	err := n.onEach(ctx, own, control.Require, func(res control.Result) bool {
		return res.Outcome == control.Refused && res.IsTooOld && strings.Contains(res.Error, old.id) && !strings.Contains(res.Error, "does not answer")
	})
	if err != nil {
		return err
	}
	return nothingChanges(n, ctx, leader, old, own)
}

// comparesWithout checks that CompareStates reports the server that runs the old library as not
// compared. If that server is the leader, CompareStates must instead fail with
// errors.ErrUnsupported.
func comparesWithout(n *nemesis, ctx context.Context, _, old *process, own []*process) error {
	err := n.onEach(ctx, own, control.Compare, func(res control.Result) bool {
		if n.c.Leader() == old {
			return res.IsUnsupported && strings.Contains(res.Error, old.id)
		}
		return isOneSet(res, own) && strings.Contains(res.Missing[old.id], "cannot compare states")
	})
	if err != nil {
		return err
	}
	return n.follow(ctx, old)
}

// isOneSet reports whether CompareStates has compared exactly these servers, and found their states
// equal.
func isOneSet(res control.Result, servers []*process) bool {
	return len(res.Equal) == 1 && slices.EqualFunc(res.Equal[0], servers, func(id string, p *process) bool { return id == p.id })
}

// guardAll calls RequireVersion and CompareStates on each server of a fully upgraded cluster.
func (n *nemesis) guardAll(ctx context.Context) error {
	all := n.c.members()
	if err := n.onEach(ctx, all, control.Require, func(res control.Result) bool { return res.Outcome == control.Acked }); err != nil {
		return err
	}
	return n.onEach(ctx, all, control.Compare, func(res control.Result) bool { return isOneSet(res, all) })
}

// starve downgrades p to the library lib, although RequireVersion has been called on the cluster.
// The leader must send p no entries until p is upgraded again.
func (n *nemesis) starve(ctx context.Context, p, witness *process, lib library) error {
	usual := p.library()
	if err := n.stop(p); err != nil {
		return err
	}
	if err := n.follow(ctx, witness); err != nil { // p is now behind, and cannot be elected
		return err
	}
	n.writers.pause() // the clients' calls on p would hang
	defer n.writers.resume()
	p.setLibrary(lib)
	p.setFlags(n.c.flags(lib.name))
	if err := p.start(); err != nil {
		return err
	}
	before, err := p.status(ctx, callTimeout)
	if err != nil {
		return err
	}
	var after seen
	barriers := 0
	err = n.c.Await(ctx, p.id+" hears the leader, which commits further entries", func() bool {
		var isUp bool
		if after, isUp = n.c.Last(p); !isUp || after.Leader == "" {
			return false
		}
		if lead := n.c.Leader(); lead != nil && lead.do(ctx, callTimeout, control.Barrier, nil, nil).Outcome == control.Acked {
			barriers++
		}
		return barriers == 30
	})
	if err != nil {
		return err
	}
	if ahead, _ := n.c.Last(witness); after.Last != before.Last || after.Count >= ahead.Count {
		return fmt.Errorf("%s (%s) has got entries: its log ended at %d and ends at %d\n%s", p.id, lib.name, before.Last, after.Last, n.c.describe())
	}
	return n.replace(ctx, p, usual, n.stop)
}
