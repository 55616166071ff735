package raftadmin

import (
	"slices"
	"strings"

	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/raftadmin/internal/terminal"
	"github.com/hashicorp/raft/raftadmin/internal/words"
)

// This file refuses to vouch for a cluster with a server that is older than oldestPeer, whose status
// may leave faults out. raftctl also checks a report that comes from a URL, because that handler may
// itself be too old.

const (
	// oldestPeer is the oldest release that this one can be mixed with.
	oldestPeer = 20

	// unknownRequestText is in the error of a server of this library that does not know the request
	// for its status. hashicorp/raft hangs up instead.
	unknownRequestText = "which this version does not know"
)

// checkReleases returns an error if a member is too old.
func (r *Report) checkReleases() error {
	var ids []string
	for _, s := range r.Servers {
		if s.Status != nil && s.Status.Release < oldestPeer || strings.Contains(s.Error, unknownRequestText) {
			ids = append(ids, string(s.ID))
		}
	}
	return refuseOutdated(ids)
}

// checkReleases returns an error if a host is too old. A host that takes no requests for a whole
// host is too old if it works in a group. Otherwise a single server may have its address.
func (r *hostsReport) checkReleases() error {
	var ids []string
	for _, h := range r.Hosts {
		works := func(g groupVerdict) bool { m := g.member(h.ID); return m != nil && !m.Lapses }
		takesNoRequests := strings.Contains(h.Error, hostcall.ErrNoHost.Error())
		if h.hasAnswered() && h.Release < oldestPeer || takesNoRequests && slices.ContainsFunc(r.Groups, works) {
			ids = append(ids, string(h.ID))
		}
	}
	return refuseOutdated(ids)
}

// refuseOutdated returns the refusal for the given servers, or nil if there are none. It says "seems",
// because an outdated handler may drop the release from each status that it passes on.
func refuseOutdated(ids []string) error {
	if len(ids) == 0 {
		return nil
	}
	return terminal.Errorf("%s to run a release before %d, whose faults may go unseen. "+
		"Upgrade to release %d first, with the raftctl of that release: see docs/reference/releases.md.",
		words.JoinWithVerb(ids, "seems", "seem"), oldestPeer, oldestPeer)
}
