package raftadmin

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/raftadmin/internal/terminal"
	"github.com/hashicorp/raft/raftadmin/internal/words"
)

// This file keeps a server that is older than oldestPeer from seeming well: its status
// may leave faults out. It corrects finished reports, because one that comes from a URL was judged
// by that handler's code. A second correction changes nothing.

const (
	// oldestPeer is the oldest release that this one can be mixed with. It is not the previous one,
	// because nobody should have to pass through release 19.
	oldestPeer = 18

	// unknownRequestText is in the error of a server of this library that does not know the request
	// for its status. hashicorp/raft hangs up instead.
	unknownRequestText = "which this version does not know"

	outdatedText = "a release before" // in the Summary of a corrected report
)

var outdatedAdvice = fmt.Sprintf("Upgrade to release %d first, with the raftctl of that release: see docs/reference/releases.md.", oldestPeer)

// outdated maps the IDs of the servers or hosts that are too old to their releases.
type outdated map[raft.ServerID]int

// String returns a sentence without its full stop. A missing number is no proof against that very
// server, because an outdated handler may drop it from each status that it passes on.
func (o outdated) String() string {
	var ids []string
	for id := range o {
		ids = append(ids, string(id))
	}
	slices.SortFunc(ids, words.CompareNatural)
	subject := words.JoinWithVerb(ids, "runs", "run")
	if slices.Contains(slices.Collect(maps.Values(o)), releaseNotReported) {
		subject = words.JoinWithVerb(ids, "seems", "seem") + " to run"
	}
	return fmt.Sprintf("%s %s %d, whose faults may go unseen", subject, outdatedText, oldestPeer)
}

// refusal returns the reason why no server may be restarted.
func (o outdated) refusal() error { return terminal.Errorf("%s. %s", o.String(), outdatedAdvice) }

// rate corrects the level and the state of a server or host. The words on a fault stay.
func (o outdated) rate(id raft.ServerID, level *Level, state *string) {
	release, isOutdated := o[id]
	if !isOutdated || *level == Bad || *level == Warning {
		return
	}
	*level, *state = Warning, fmt.Sprintf("runs release %d, which is too old", release)
	if release == releaseNotReported {
		*state = "reports no release, so it seems too old"
	}
}

// summarize corrects the health and the summary of a cluster or group.
func (o outdated) summarize(health *Health, summary *string) {
	if *health == Well {
		*health, *summary = Degraded, "Writes work, as far as can be known."
	}
	if !strings.Contains(*summary, outdatedText) {
		*summary += " " + o.String() + "."
	}
}

// markOutdated corrects the report if a member is too old.
func (r *Report) markOutdated() {
	old := outdated{}
	for _, s := range r.Servers {
		if s.Status != nil && s.Status.Release < oldestPeer {
			old[s.ID] = s.Status.Release
		} else if strings.Contains(s.Error, unknownRequestText) {
			old[s.ID] = releaseNotReported
		}
	}
	if len(old) == 0 {
		return
	}
	old.summarize(&r.Health, &r.Summary)
	for i := range r.Servers {
		s := &r.Servers[i]
		old.rate(s.ID, &s.Level, &s.State)
		s.Restart, s.RestartRefusal, s.obstacle = false, old.refusal().Error(), otherObstacle
	}
	r.Advice = slices.DeleteFunc(r.Advice, func(line string) bool { return strings.HasPrefix(line, safeToRestartText) })
	r.Advice = appendNew(r.Advice, []string{outdatedAdvice})
}

// findOutdated returns the hosts that are too old. A host that takes no requests for a whole host
// is among them if it works in a group. Otherwise a single server may have its address.
func (r *hostsReport) findOutdated() outdated {
	old := outdated{}
	for _, h := range r.Hosts {
		works := func(g groupVerdict) bool { m := g.member(h.ID); return m != nil && !m.Lapses }
		takesNoRequests := strings.Contains(h.Error, hostcall.ErrNoHost.Error())
		if h.hasAnswered() && h.Release < oldestPeer || takesNoRequests && slices.ContainsFunc(r.Groups, works) {
			old[h.ID] = h.Release
		}
	}
	return old
}

// markOutdated corrects the report if a host is too old.
func (r *hostsReport) markOutdated() {
	old := r.findOutdated()
	if len(old) == 0 {
		return
	}
	for i := range r.Hosts {
		h := &r.Hosts[i]
		if _, isOutdated := old[h.ID]; isOutdated && !h.hasAnswered() {
			h.State = "runs, but is too old to report its status"
			r.Advice = slices.DeleteFunc(r.Advice, func(line string) bool { return advisesStart(line, h.ID) })
		}
		old.rate(h.ID, &h.Level, &h.State)
	}
	refusal := old.refusal().Error()
	for i := range r.Groups {
		g, members := &r.Groups[i], outdated{}
		for j := range g.Members {
			m := &g.Members[j]
			m.Restart, m.RestartRefusal, m.obstacle = false, refusal, otherObstacle
			if release, isOutdated := old[m.ID]; isOutdated {
				members[m.ID] = release
			}
		}
		if len(members) > 0 {
			members.summarize(&g.Health, &g.Summary)
		}
	}
	r.updateHealthAndSummary()
	r.Advice = appendNew(r.Advice, []string{outdatedAdvice})
}
