package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file has raftctl remove and raftctl drain for hosts, and what all commands that go through the groups share.

// progressInterval is the time between the progress lines of a command for all groups.
const progressInterval = 2 * time.Second

// forEach calls do for each group, with at most atOnce calls at a time, and returns the errors by group. It prints its
// progress.
func (c *command) forEach(groups []string, atOnce int, do func(group string) error) map[string]error {
	var (
		mu       sync.Mutex
		calls    sync.WaitGroup
		failures = map[string]error{}
		done     = 0
		printed  = time.Now()
		slots    = make(chan struct{}, atOnce)
	)
	for _, group := range groups {
		slots <- struct{}{}
		calls.Go(func() {
			err := do(group)
			mu.Lock()
			defer mu.Unlock()
			if <-slots; err != nil {
				failures[group] = err
			}
			if done++; done == len(groups) || time.Since(printed) >= progressInterval {
				printed = time.Now()
				printLine(c.errors, "%d of %s done, %d failed", done, countGroups(len(groups)), len(failures))
			}
		})
	}
	calls.Wait()
	return failures
}

// reportFailures prints the error of each group in which a command has failed, and returns an error if any group has
// failed.
func (c *command) reportFailures(failures map[string]error) error {
	for _, group := range sortedKeys(failures) {
		fmt.Fprintf(c.errors, "group %s: %s\n", quote(group), indented(failures[group]))
	}
	if len(failures) > 0 {
		return fmt.Errorf("%s failed: see above", countGroups(len(failures)))
	}
	return nil
}

// checkChangeable returns an error if the group has no leader, or if the hosts disagree on its members or its leader.
func (g *groupVerdict) checkChangeable() error {
	if g.Conflict != "" {
		return lineErrorf("nothing was changed: %s", g.Conflict)
	}
	if g.Leader == "" {
		return lineErrorf("no leader can be reached. %s", g.Summary)
	}
	return nil
}

// groupsOf returns the groups of which a host is a member, and the groups whose members are not known.
func (r *hostsReport) groupsOf(id raft.ServerID) (names []string) {
	for _, g := range r.Groups {
		if g.member(id) != nil || len(g.Members) == 0 {
			names = append(names, g.Name)
		}
	}
	return names
}

// parallelRemovals is the number of groups from which raftctl removes a host at a time.
const parallelRemovals = 32

// removeHost removes a host from all groups. It retries the failed groups once, because a leader may change during the
// removal.
func (c *command) removeHost(client client, id raft.ServerID, isConfirmed bool) error {
	r, err := client.hosts()
	if err != nil {
		return err
	}
	h, err := r.find(id)
	if err != nil {
		return err
	}
	if !isConfirmed {
		return lineErrorf("nothing was changed yet: %s is a member of %s, and leads %d of them. Drain the host first if it leads any. "+
			"Add -yes to remove it from all groups, or -group NAME to remove it from one", id, countGroups(h.Groups), h.Leading)
	}
	failures := c.removeFrom(client, r, id)
	if len(failures) > 0 {
		if again, err := client.hosts(); err == nil && len(again.Hosts) > 0 {
			failures = c.removeAgain(client, again, id, failures)
		}
	}
	if err := errors.Join(c.reportFailures(failures), r.checkComplete()); err != nil {
		return err
	}
	printLine(c.out, "No group has a member with the ID %s now. If that host is still running, stop it.", id)
	return nil
}

// removeAgain repeats a removal with a newer report. A group that is missing from that report keeps its earlier error.
func (c *command) removeAgain(client client, r *hostsReport, id raft.ServerID, earlier map[string]error) map[string]error {
	failures := c.removeFrom(client, r, id)
	for group, err := range earlier {
		if g := r.group(group); g == nil || g.Leader == "" { // without a leader, the earlier removal may not have been committed
			failures[group] = err
		}
	}
	return failures
}

func (c *command) removeFrom(client client, r *hostsReport, id raft.ServerID) map[string]error {
	return c.forEach(r.groupsOf(id), parallelRemovals, func(name string) error {
		g := r.group(name)
		if err := g.checkChangeable(); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(context.Background(), changeTimeout)
		defer cancel()
		return client.removeFrom(ctx, g, id)
	})
}

// drain runs raftctl drain.
func (c *command) drain(name string, args []string) (exit int, err error) {
	f := c.flagsOf(name)
	opts := clientFlags(f)
	undo := f.Bool("undo", false, "let the host lead again")
	if err := parse(f, args); err != nil {
		return 2, err
	}
	if f.NArg() < 2 {
		return 2, errors.New("arguments are missing: name the ID of the host, and the address of any host")
	}
	client, r, err := connectToHosts(opts, f.Args()[1:], "raftctl transfer moves the leadership of one cluster or group")
	if err != nil {
		return 2, err
	}
	defer client.close()
	h, err := r.find(raft.ServerID(f.Arg(0)))
	if err != nil {
		return 2, err
	}
	if h.Disk == nil {
		return 2, lineErrorf("%s does not answer: %s", h.ID, h.Error)
	}
	ctx, cancel := context.WithTimeout(context.Background(), drainPatience)
	defer cancel()
	if err := client.drain(ctx, h, *undo); err != nil {
		return 2, err
	}
	if *undo {
		printLine(c.out, "%s may lead again.", h.ID)
		return 0, nil
	}
	return 0, c.awaitDrained(client, h.ID)
}

// connectToHosts returns a client and its first report, for a command that works only on whole hosts. If the operator
// has named a single cluster or group, the error ends with instead, which names the command to use.
func connectToHosts(opts *options, servers []string, instead string) (client, *hostsReport, error) {
	if opts.hasGroup {
		return nil, nil, lineErrorf("this command is for whole hosts, and does not accept -group: %s", instead)
	}
	client, err := newClient(opts, servers)
	if err != nil {
		return nil, nil, err
	}
	var r *hostsReport
	switch single, reportErr := client.report(statusPatience); {
	case errors.Is(reportErr, errHosts):
		r, err = client.hosts()
	case reportErr != nil:
		err = reportErr
	case len(single.Servers) == 0:
		err = errors.New("no host answers: raftctl status says why")
	default:
		err = lineErrorf("this command is for hosts of many groups, but the servers form a single cluster: %s", instead)
	}
	if err != nil {
		client.close()
		return nil, nil, err
	}
	return client, r, nil
}

// drainPatience is how long raftctl drain waits without any leadership transfer before it gives up.
const drainPatience = 20 * time.Second

// awaitDrained waits until a host leads no group. It returns an error if the leadership transfers stall.
func (c *command) awaitDrained(client client, id raft.ServerID) error {
	fewest, moved := -1, time.Now()
	for {
		r, err := client.hosts()
		if err != nil {
			return err
		}
		if h := r.host(id); h == nil || !h.Draining {
			return lineErrorf("%s has stopped or restarted, or its drain was undone: see raftctl status", id)
		}
		led, canMove := r.ledBy(id)
		if len(led) == 0 {
			printLine(c.out, "%s leads no group, and avoids leadership until it restarts or you run raftctl drain -undo.", id)
			return nil
		}
		if fewest < 0 || len(led) < fewest {
			fewest, moved = len(led), time.Now()
			printLine(c.errors, "%s still leads %s", id, countGroups(len(led)))
		}
		if !canMove || time.Since(moved) > drainPatience {
			return lineErrorf("%s stays drained, but no other voter has taken over the leadership of %s: %s", id, countGroups(len(led)), listFirstFew(led))
		}
		time.Sleep(refreshInterval)
	}
}

// ledBy returns the groups that a host leads, and whether any of them has another running voter that could take over.
func (r *hostsReport) ledBy(id raft.ServerID) (led []string, canMove bool) {
	for _, g := range r.Groups {
		if g.Leader == id {
			led = append(led, g.Name)
			canMove = canMove || slices.ContainsFunc(g.Members, func(m memberVerdict) bool { return m.ID != id && m.Voter && m.Runs })
		}
	}
	return led, canMove
}
