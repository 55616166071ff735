package clusterid

import (
	"fmt"
	"slices"
	"strings"
)

// Introduction is a server's report about itself to another server that wants to found or join a
// cluster.
type Introduction struct {
	ID       string
	Leader   string   // the ID of the leader that the server follows; empty if it has none
	Number   uint64   // the random number that identifies the server's disk; 0 without JoinCluster
	List     uint64   // a hash of the server's address list
	Founders []uint64 // the disk numbers of the cluster's founders, if the server knows them
	HasLog   bool
	Tag      Tag
	Former   ID    // the cluster ID that a recovery of the server has replaced; 0 if none
	Err      error // not nil if the server did not respond

	// IsRemoved says that the server knows that it is no longer a member. Only the servers that
	// [Holdouts] returns are asked for that.
	IsRemoved bool
}

// NonvoterList is what a server with JoinAsNonvoter reports as the hash of its list, with the disk
// number 0.
const NonvoterList = 1

// IsNonvoter reports whether the server has JoinAsNonvoter.
func (s Introduction) IsNonvoter() bool { return s.Number == 0 && s.List == NonvoterList }

// hasLeft reports whether s is known to be a former member of the cluster of another server. A
// common cluster ID or common founders prove that the cluster is the same, since both are random.
func (s Introduction) hasLeft(other Introduction) bool {
	if !s.IsRemoved || s.Tag.Refuses(other.Tag, false) {
		return false
	}
	return s.Tag.ID() != 0 && s.Tag.ID() == other.Tag.ID() || len(s.Founders) > 0 && slices.Equal(s.Founders, other.Founders)
}

// FoundingStep is the next action of a server that is not in a cluster yet: found one, join one, or wait.
// Exactly one field is set.
type FoundingStep struct {
	Found bool // bootstrap a cluster of the listed servers that don't have JoinAsNonvoter

	// Enter tells the server to take part as a founder of the existing cluster. The values are the
	// disk numbers of its founders.
	Enter []uint64

	Ask string // request admission through the member at this address

	// Wait tells the server to keep waiting. The text says for what, and is logged after the words
	// "waits for".
	Wait string

	NeedsOperator bool // the wait lasts until somebody corrects a server's settings
}

// NextStep decides whether a server without a log founds a cluster, joins one or waits. The
// arguments before and now hold the listed servers' responses to the previous and the current poll.
// Both are in the order of the address list, and include this server's own response. round counts
// the polls, so that each request for admission goes to another member.
func (a *Admission) NextStep(self string, before, now []Introduction, round int) FoundingStep {
	var own Introduction
	if i := slices.Index(a.Servers, self); i >= 0 {
		own = now[i]
	}
	first := a.Servers[max(0, slices.IndexFunc(now, func(s Introduction) bool { return !s.IsNonvoter() }))]
	// The cluster that admitted this server may have changed its cluster ID since. This server
	// would then reject the cluster's messages, so it must be admitted again.
	isSuccessor := func(s Introduction) bool { return s.HasLog && own.Tag.Refuses(s.Tag, false) }
	for _, s := range now {
		if slices.Contains(s.Founders, a.Number) && (!a.isFounder() || isSuccessor(s) && s.Former == 0) {
			return FoundingStep{Enter: s.Founders}
		}
	}
	anyHasLog, led := slices.ContainsFunc(now, func(s Introduction) bool { return s.HasLog }), followersOfOneLeader(now)
	switch {
	case len(led) > 0 && (!a.IsAdmitted() || isSuccessor(now[led[0]])):
		return FoundingStep{Ask: a.Servers[led[round%len(led)]]}
	case a.Since > 0 || a.isFounder() && (anyHasLog || first != self):
		return FoundingStep{Wait: "the leader"}
	case anyHasLog:
		return FoundingStep{Wait: "most of the servers that have a log to follow one leader; " +
			"if this lasts, the list contains servers of several clusters, or the cluster has lost its quorum: see raftctl status"}
	}
	if obstacle, isMistake := a.obstacle(now, own); obstacle != "" {
		return FoundingStep{Wait: obstacle, NeedsOperator: isMistake}
	}
	if own.IsNonvoter() {
		return FoundingStep{Wait: "a listed server without JoinAsNonvoter to found the cluster"}
	}
	if first != self {
		return FoundingStep{Wait: fmt.Sprintf("%s, the first server on the join list, to found the cluster", first)}
	}
	if !slices.EqualFunc(before, now, func(b, n Introduction) bool { return b.Err == nil && !b.HasLog && b.Number == n.Number }) {
		return FoundingStep{Wait: "all servers to confirm in a second round that they have no log"}
	}
	return FoundingStep{Found: true}
}

// followersOfOneLeader looks for a leader that is followed by a majority of the servers that have a
// log. It returns the positions, in the slice now, of that leader's followers. Requiring a majority
// guards against a listed address that has come to belong to another cluster. A server is not
// counted if another server's recovery has replaced its cluster ID.
//
// A former member counts neither for nor against a leader of its own cluster. It still counts
// against any other leader, because it may be the only sign of the cluster that the list means. A
// member that merely has no leader counts against all: a copy of its cluster has the same ID.
func followersOfOneLeader(now []Introduction) (members []int) {
	var counted []int
	for i, s := range now {
		if s.HasLog && !slices.ContainsFunc(now, func(r Introduction) bool { return r.Former != 0 && r.Former == s.Tag.ID() }) {
			counted = append(counted, i)
		}
	}
	for _, i := range counted {
		s, followers, others := now[i], 0, 0
		for _, k := range counted {
			if now[k].Leader == s.Leader && !s.Tag.Refuses(now[k].Tag, false) {
				followers++
			} else if !now[k].hasLeft(s) {
				others++
			}
		}
		if s.Leader != "" && followers > others {
			members = append(members, i)
		}
	}
	return members
}

// Holdouts returns the positions, in the slice now, of the servers that have a log and no leader,
// if some server has a leader but no leader has a majority. These servers may be former members.
func Holdouts(now []Introduction) (positions []int) {
	if !slices.ContainsFunc(now, func(s Introduction) bool { return s.Leader != "" }) || len(followersOfOneLeader(now)) > 0 {
		return nil
	}
	for i, s := range now {
		if s.HasLog && s.Leader == "" {
			positions = append(positions, i)
		}
	}
	return positions
}

// OfFounders returns the ID of the cluster that was founded with the given disk numbers, or 0 if no
// server reports a final ID for that cluster. The answer of a server with a log is preferred: a
// founder that crashed before writing its first entry may have founded the cluster a second time.
func OfFounders(now []Introduction, founders []uint64) (id ID) {
	for _, s := range now {
		if slices.Equal(s.Founders, founders) && s.Tag.Bound() != 0 && (s.HasLog || id == 0) {
			id = s.Tag.Bound()
		}
	}
	return id
}

// obstacle returns the reasons why the cluster cannot be founded yet, or "" if there are none. Any
// reason but a missing answer is a mistake in the settings.
func (a *Admission) obstacle(now []Introduction, own Introduction) (reasons string, isMistake bool) {
	var found []string
	silent := 0
	note := func(format string, args ...any) { found = append(found, fmt.Sprintf(format, args...)) }
	at := map[string]string{}
	for i, s := range now {
		addr := a.Servers[i]
		switch other, twice := at[s.ID]; {
		case s.Err != nil:
			note("an answer from %v", s.Err)
			silent++
			continue
		case twice:
			note("another ID for one of %s and %s, which both have the ID %s", other, addr, s.ID)
		case s.IsNonvoter() || own.IsNonvoter(): // only the voters' lists must be the same
		case s.Number == 0:
			note("%s, which was started without the list of servers, or only to join", addr)
		case s.List != listSum(a.Servers):
			note("%s, which was started with another list of servers than this one, %q", addr, a.Servers)
		}
		at[s.ID] = addr
	}
	return strings.Join(found, "; "), len(found) > silent
}
