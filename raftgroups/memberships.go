package raftgroups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
)

// Memberships asks other hosts which groups list this host's ID as a member. It returns a map from
// the name of each such group to the addresses of the group's other members. After this host has
// lost its disk, call [Host.Join] with those addresses for each group that [Host.Groups] does not
// list.
//
// hosts has one or more addresses. Memberships also asks all hosts that share a group with those
// hosts, and waits for them until ctx is done, or for Config.Silence at most. An error means that
// the result may be incomplete, because a host did not answer or a group was not running on any
// host that answered. The result then has the groups that were found: join those, and ask again
// later.
//
// Memberships then asks, in the same way, the other leaders that call this host for a group that it
// lacks. The host listens for such calls until it has run for half of Config.Silence. A group
// can be missed without an error only if none of the asked hosts has it, and no leader has called.
func (h *Host) Memberships(ctx context.Context, hosts ...string) (map[string][]string, error) {
	answers, err := h.survey(ctx, hosts)
	if err != nil {
		return nil, fmt.Errorf("raftgroups: memberships: %w", err)
	}
	found, err := membershipsOf(raft.ServerID(h.config.ID), answers)
	if err != nil {
		return found, fmt.Errorf("raftgroups: memberships: groups may be missing: %w", err)
	}
	return found, nil
}

// FoundedGroups asks other hosts which groups exist there, whoever their members are, and returns
// the names in order. A group that still awaits its bootstrap is left out. A host with an empty
// disk can thus tell a new service from the loss of its data, before it passes a list to
// [Host.Open].
//
// FoundedGroups asks and waits as [Host.Memberships] does. An error means that groups may be
// missing from the result: bootstrap nothing then, and ask again later.
func (h *Host) FoundedGroups(ctx context.Context, hosts ...string) (groups []string, err error) {
	answers, err := h.survey(ctx, hosts)
	if err != nil {
		return nil, fmt.Errorf("raftgroups: founded groups: %w", err)
	}
	err = visitGroups(raft.ServerID(h.config.ID), answers, func(group string, newest *raft.Status) {
		if len(newest.Members) > 0 {
			groups = append(groups, group)
		}
	})
	slices.Sort(groups)
	if err != nil {
		return groups, fmt.Errorf("raftgroups: founded groups: groups may be missing: %w", err)
	}
	return groups, nil
}

// survey asks the given hosts, and all that share a group with them, for their replicas.
func (h *Host) survey(ctx context.Context, hosts []string) ([]hostcall.Answer, error) {
	var addresses []raft.ServerAddress
	for _, address := range h.others(hosts) {
		addresses = append(addresses, raft.ServerAddress(address))
	}
	switch {
	case len(addresses) == 0:
		return nil, errors.New("pass the address of another host")
	case h.isClosing():
		return nil, ErrClosed
	case ctx.Err() != nil:
		return nil, ctx.Err()
	}
	answers := hostcall.Survey(ctx, h.timedCaller(), addresses)
	left := time.Until(h.openedAt.Add(h.config.Silence / 2))
	if left > 0 && !slices.ContainsFunc(answers, func(a hostcall.Answer) bool { return a.Err != nil }) {
		select {
		case <-time.After(left):
		case <-ctx.Done():
			return append(answers, hostcall.Answer{Asked: h.network.LocalAddr(), Err: fmt.Errorf("listening for leaders: %w", ctx.Err())}), nil
		}
	}
	return h.addCallers(ctx, answers), nil
}

// timedCaller returns a Caller that gives a host Config.Silence to respond.
func (h *Host) timedCaller() hostcall.Caller {
	return hostcall.Timed(h.hostCalls.call, h.config.Silence, context.WithTimeout)
}

// addCallers extends a survey to the leaders of the groups that this host lacks.
func (h *Host) addCallers(ctx context.Context, answers []hostcall.Answer) []hostcall.Answer {
	var addresses []raft.ServerAddress
	callers := map[peerKey]string{}
	for group, a := range h.missingGroups() {
		callers[a.leader] = group
	}
	for leader, group := range callers {
		switch {
		case slices.ContainsFunc(answers, func(a hostcall.Answer) bool { return a.ID == leader.id || a.Asked == leader.address }):
		case leader.address != "":
			addresses = append(addresses, leader.address)
		default:
			answers = append(answers, hostcall.Answer{Asked: raft.ServerAddress(leader.id),
				Err: fmt.Errorf("that host calls this one for the group %q: pass its address", group)})
		}
	}
	return append(answers, hostcall.Survey(ctx, h.timedCaller(), addresses)...)
}

// membershipsOf returns the groups that have self as a member, according to the other hosts'
// answers. If the result may be incomplete, it also returns an error that says why.
func membershipsOf(self raft.ServerID, answers []hostcall.Answer) (map[string][]string, error) {
	found := map[string][]string{}
	err := visitGroups(self, answers, func(group string, newest *raft.Status) {
		if others, isMember := otherMembers(newest, self); isMember {
			found[group] = others
		}
	})
	return found, err
}

// visitGroups calls visit with the newest status of each group that runs on another host than self.
// It returns an error if groups may be missing.
func visitGroups(self raft.ServerID, answers []hostcall.Answer, visit func(group string, newest *raft.Status)) error {
	answers = slices.DeleteFunc(answers, func(a hostcall.Answer) bool { return a.ID == self })
	var gaps []error
	for _, a := range answers {
		if a.Err != nil {
			gaps = append(gaps, fmt.Errorf("%s: %w", a.Asked, a.Err))
		}
	}
	var stopped []string
	for _, group := range hostcall.Groups(answers) {
		newest := newestStatus(answers, group)
		if newest == nil {
			stopped = append(stopped, group)
		} else {
			visit(group, newest)
		}
	}
	if len(stopped) > 0 {
		gaps = append(gaps, fmt.Errorf("%d groups (for example %q) are not running on any of the hosts that answered", len(stopped), stopped[0]))
	}
	return errors.Join(gaps...)
}

// newestStatus returns the status of the replica with the most up-to-date configuration of a group,
// or nil if no replica of the group runs.
func newestStatus(answers []hostcall.Answer, group string) *raft.Status {
	var running []*raft.Status
	for _, a := range answers {
		if r := a.Find(group); r != nil && r.Status != nil {
			running = append(running, r.Status)
		}
	}
	if len(running) == 0 {
		return nil
	}
	return slices.MaxFunc(running, func(a, b *raft.Status) int {
		return cmp.Or(cmp.Compare(min(len(a.Members), 1), min(len(b.Members), 1)),
			cmp.Compare(a.Leader.Term, b.Leader.Term), cmp.Compare(a.LastIndex, b.LastIndex))
	})
}

// otherMembers returns the addresses of a group's members other than self, and whether self is a
// member.
func otherMembers(s *raft.Status, self raft.ServerID) (addresses []string, isMember bool) {
	for _, m := range s.Members {
		if m.ID == self {
			isMember = true
		} else {
			addresses = append(addresses, string(m.Address))
		}
	}
	return addresses, isMember
}
