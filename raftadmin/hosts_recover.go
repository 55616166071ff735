package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/sharedlog"
)

// This file has raftctl recover for all groups of hosts. Each group is recovered as a single cluster would be, so
// different groups may go on from different directories.

// hostsRecovery is the plan for the groups in the directories of the surviving hosts.
type hostsRecovery struct {
	chosen   map[string]*recovery // by group, the copy that goes on alone
	skipped  int                  // the number of groups that need no recovery
	failures map[string]error     // by group, why it can't be recovered
	outdated map[string][]string  // by group, the directories whose copy is left behind by a recovery
	notes    []string
}

// recoverHosts runs raftctl recover without -group on the directories of hosts.
func (c *command) recoverHosts(opts *options, dirs []string, isConfirmed bool) error {
	copies, err := readCopies(dirs)
	if err != nil {
		return err
	}
	p := &hostsRecovery{chosen: map[string]*recovery{}, failures: map[string]error{}, outdated: map[string][]string{}}
	for _, group := range slices.Sorted(maps.Keys(copies)) {
		if err := p.plan(group, copies[group]); err != nil {
			p.failures[group] = err
		}
	}
	c.describePlan(p, dirs)
	switch {
	case len(p.chosen) == 0:
		fmt.Fprintln(c.out, "No group is recovered.")
	case !isConfirmed:
		fmt.Fprintf(c.out, "Nothing is changed yet. If the others are gone for good: raftctl recover -yes%s %s\n", opts.raftFlags(), operands(dirs...))
		return c.reportFailures(p.failures)
	default:
		if err := c.carryOut(p, opts); err != nil {
			return err
		}
	}
	c.describeOutdated(p, dirs)
	return c.reportFailures(p.failures)
}

// readCopies verifies the directories of hosts, and returns the copies of each group.
func readCopies(dirs []string) (map[string][]recovery, error) {
	copies := map[string][]recovery{}
	for _, dir := range dirs {
		if !isHostDir(dir) {
			return nil, fmt.Errorf("%s is not the directory of a host: name only those", dir)
		}
		host, groups, err := confirmHost(dir)
		if err != nil {
			return nil, err
		}
		if host.isDamaged() && len(groups) == 0 {
			return nil, fmt.Errorf("the log in %s can't be read: %s. Keep that directory, and name only the others", dir, host.problems[0])
		}
		for _, g := range groups {
			copies[g.group] = append(copies[g.group], recovery{inspection: g, path: dir})
		}
	}
	return copies, nil
}

// plan decides what happens to one group.
func (p *hostsRecovery) plan(group string, copies []recovery) error {
	var all []recovery
	var outdated []string
	for _, r := range copies {
		switch {
		case r.isDamaged():
			p.notes = append(p.notes, fmt.Sprintf("The copy of %s in %s is damaged and does not count, but may have later writes: keep it.", quote(group), r.path))
		case r.plan.LastIndex == 0:
		case slices.ContainsFunc(copies, func(later recovery) bool { return !later.isDamaged() && precedesRecovery(&r.plan, &later.plan) }):
			outdated = append(outdated, r.path)
		default:
			all = append(all, r)
		}
	}
	if len(all) == 0 {
		return errors.New("no directory has a copy that can be used: keep them, found the group again, and restore a backup into it")
	}
	most, err := chooseAmong(all, "")
	if err != nil {
		return err
	}
	if _, left, voters := countSurvivors(most, all); left > voters/2 {
		p.skipped++
	} else {
		if warning, err := most.checkState(all); err != nil {
			return err
		} else if warning != "" {
			p.notes = append(p.notes, quote(group)+": "+warning)
		}
		p.chosen[group] = most
		for _, r := range all {
			if r.path != most.path {
				outdated = append(outdated, r.path)
			}
		}
	}
	p.outdated[group] = outdated
	return nil
}

// groupsIn returns the sorted groups that go on from a directory.
func (p *hostsRecovery) groupsIn(dir string) (groups []string) {
	for group, r := range p.chosen {
		if r.path == dir {
			groups = append(groups, group)
		}
	}
	slices.Sort(groups)
	return groups
}

func (c *command) describePlan(p *hostsRecovery, dirs []string) {
	for _, note := range p.notes {
		fmt.Fprintln(c.out, note)
	}
	if p.skipped > 0 {
		fmt.Fprintf(c.out, "Skipping %s in which most voters have their data: nothing is lost there.\n", countGroups(p.skipped))
	}
	for _, dir := range dirs {
		if groups := p.groupsIn(dir); len(groups) > 0 {
			fmt.Fprintf(c.out, "%s has most in %s: %s. What only the lost hosts had of them is lost, acknowledged or not.\n", dir, countGroups(len(groups)), someOf(groups))
		}
	}
}

// describeOutdated names every copy that a recovery has left behind. The same directory may have the only current copy
// of other groups, so the advice is never to empty it.
func (c *command) describeOutdated(p *hostsRecovery, dirs []string) {
	for _, dir := range dirs {
		var groups []string
		for group, paths := range p.outdated {
			if p.failures[group] == nil && slices.Contains(paths, dir) {
				groups = append(groups, quote(group))
			}
		}
		if slices.Sort(groups); len(groups) > 0 {
			fmt.Fprintf(c.out, "Keep %s, and start its host on it. There, call Host.Remove and then Host.Join for the groups that go on from another directory: %s\n",
				dir, strings.Join(groups, " "))
		}
	}
}

// parallelRecoveries is the number of groups that are recovered at a time. They share the fsyncs of their log.
const parallelRecoveries = 32

// carryOut recovers the chosen groups, except those of which a member still runs.
func (c *command) carryOut(p *hostsRecovery, opts *options) (err error) {
	witnesses, err := askMembers(p, opts)
	if err != nil {
		return err
	}
	logs := map[string]*sharedlog.Log{}
	defer func() {
		for _, log := range logs {
			err = errors.Join(err, log.Close())
		}
	}()
	for _, r := range p.chosen {
		if logs[r.path] != nil {
			continue
		}
		log, err := sharedlog.Open(layout.SharedLog(r.path), sharedlog.Options{})
		if err != nil {
			return fmt.Errorf("nothing is changed: stop the host of %s if it runs: %w", r.path, err)
		}
		logs[r.path] = log
	}
	failures := c.forEach(slices.Sorted(maps.Keys(p.chosen)), parallelRecoveries, func(group string) error {
		r := p.chosen[group]
		if alive := witnesses.aliveIn(r); len(alive) > 0 {
			return refuseForAlive(alive)
		}
		store, err := logs[r.path].Store(group)
		if err != nil {
			return err
		}
		return errors.Join(r.recoverIn(store), store.Close())
	})
	maps.Copy(p.failures, failures)
	if n := len(p.chosen) - len(failures); n > 0 {
		fmt.Fprintf(c.out, "Recovered %s: in each, the host that has most leads alone at its next start. "+
			"Start the survivors on their own directories. A lost host may return only on a new directory; keep its old one.\n", countGroups(n))
	}
	return nil
}

// witness is what was found at the address of a member.
type witness struct {
	hostcall.Answer
	isListening bool // something accepts connections there without answering
}

type witnesses map[raft.ServerAddress]*witness

// askMembers asks each address of the chosen groups' members once.
func askMembers(p *hostsRecovery, opts *options) (witnesses, error) {
	client, err := newRaftClient(opts, nil)
	if err != nil {
		return nil, err
	}
	defer client.close()
	all := witnesses{}
	for _, r := range p.chosen {
		for _, s := range r.plan.Configuration.Servers {
			all[s.Address] = new(witness)
		}
	}
	return all, client.asHostCaller(func(call hostcall.Caller) error {
		ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
		defer cancel()
		var requests sync.WaitGroup
		for address, w := range all {
			requests.Go(func() {
				w.Answer = hostcall.Ask(ctx, call, address)
				w.isListening = w.Err != nil && isListening(address)
			})
		}
		requests.Wait()
		return nil
	})
}

// aliveIn describes the members of a group that still have their data, or may have.
func (all witnesses) aliveIn(r *recovery) (alive []string) {
	for _, s := range r.plan.Configuration.Servers {
		w, life := all[s.Address], ""
		switch replica := w.Find(r.group); {
		case errors.Is(w.Err, hostcall.ErrTooOld):
			life = fmt.Sprintf("%s runs at %s", s.ID, s.Address)
		case w.isListening:
			life = describeListener(s)
		case replica == nil:
		case replica.Status == nil:
			life = fmt.Sprintf("%s runs at %s, and stores the group", w.ID, s.Address)
		default:
			life = describeRunning(replica.Status, s, &r.plan)
		}
		if life != "" {
			alive = append(alive, life)
		}
	}
	return alive
}
