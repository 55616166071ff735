package raftadmin

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file turns the servers' answers into a Report. The verdict, the advice and the exit status of raftctl and
// of the status page all come from judge.

// answer is the result of asking one server for its status.
type answer struct {
	address raft.ServerAddress // the address that was asked
	status  *raft.Status       // nil if the request failed
	err     error              // matches errors.ErrUnsupported if the server runs but can't report its status
	isNamed bool               // the operator gave this address, as opposed to raftctl finding it in a configuration

	// askedAfter is the time from the first status request for this report to the request that produced this answer. If the
	// field status shows a peer with a LastContact shorter than askedAfter, that peer was still alive after the first
	// request was sent.
	askedAfter time.Duration
}

// view holds the statuses collected from a cluster's servers. It also records which status is the leader's, and which is
// the most up to date.
type view struct {
	now     time.Time
	answers []answer       // the answers, except those from servers of other clusters
	others  []*side        // the other clusters that have answered
	cluster raft.ClusterID // the cluster ID; 0 if no server has reported it
	latest  *raft.Status   // the most up-to-date status, which determines the members and the leader
	leader  *raft.Status   // the leader's status; nil if there is no leader or it has not reported one
	last    uint64         // the leader's last log index; if the leader's status is missing, the highest last index of any server
}

const (
	// farBehind is the number of missing entries above which a server counts as behind. Under load a few
	// thousand entries are in flight even to a healthy server.
	farBehind = 10_000

	// hungWrite is the minimum age of an unfinished write at which a disk counts as hung.
	hungWrite = 300 * time.Millisecond
)

// slowWrite is the typical write time above which a disk counts as slow. It is a variable so that tests can raise it.
var slowWrite = 100 * time.Millisecond

// judge builds a report from the servers' answers. While there is a leader, a server counts as dead only if the
// leader can't reach it either: a server that is behind a firewall or runs an older version may work perfectly.
func judge(answers []answer, now time.Time) (r Report) {
	v := newView(answers, now)
	r = Report{At: now, Cluster: v.cluster}
	defer func() { finishAdvice(r.Advice) }()
	if v.latest == nil {
		r.Health, r.Summary = Stopped, "It is not known whether writes work: no server reports its status."
		r.Advice = adviseWithoutStatus(answers)
		return r
	}
	found := v.findStrangers()
	r.Conflict = conflictOf(found)
	if len(v.latest.Members) == 0 {
		r.Health, r.Summary = Stopped, "Nothing can be written: no server that answers belongs to a cluster yet."
		r.Advice = []string{"To found a cluster, start all of its servers with the same list of addresses. Their log messages say what they are waiting for.",
			"If these servers were members and have lost their data, ask a server that still has it."}
		r.addFindings(found)
		return r
	}
	for _, m := range v.latest.Members {
		r.Servers = append(r.Servers, v.server(m))
	}
	q, states := quorumOf(r.Servers), v.compareStates(r.Servers)
	states.rate(r.Servers)
	for i := range r.Servers {
		s := &r.Servers[i]
		s.Restart = v.hasLeader() && r.Conflict == "" && q.mayStop(s) && checkReconnect(r.Servers, s.ID) == nil
	}
	r.Leader = v.describeLeader()
	r.Health, r.Summary = v.summarize(r.Servers, q)
	r.Summary += states.describe()
	r.Advice = slices.Concat(v.adviseStates(states), v.adviseNonmembers(), adviseSpace(r.Servers), adviseVersions(r.Servers),
		v.advise(r.Servers, q), adviseCertificates(r.Servers))
	if q.active+q.unknown >= q.need && v.hasLeader() && r.Conflict == "" {
		r.Advice = append(r.Advice, v.adviseRestart(r.Servers))
	}
	r.addFindings(found)
	return r
}

func newView(answers []answer, now time.Time) *view {
	v := &view{now: now}
	v.answers, v.others = splitByCluster(answers)
	for _, a := range v.answers {
		s := a.status
		if s == nil {
			continue
		}
		v.last, v.cluster = max(v.last, s.LastIndex), max(v.cluster, s.Cluster)
		if s.Role == raft.RoleLeader && (v.leader == nil || s.Term > v.leader.Term) {
			v.leader = s
		}
		if v.latest == nil || isNewer(s, v.latest) {
			v.latest = s
		}
	}
	if v.leader != nil && v.latest != nil && v.leader.Term < v.latest.Leader.Term {
		v.leader = nil // a deposed leader that has not noticed yet
	}
	if v.leader != nil {
		v.latest, v.last = v.leader, v.leader.LastIndex
	}
	return v
}

// isNewer reports whether status a is more up to date than status b.
func isNewer(a, b *raft.Status) bool {
	if len(a.Members) == 0 || len(b.Members) == 0 {
		return len(a.Members) > 0
	}
	return cmp.Or(cmp.Compare(a.Leader.Term, b.Leader.Term), cmp.Compare(a.LastIndex, b.LastIndex)) > 0
}

// hasLeader reports whether the cluster has a live leader: the leader has answered, or a follower has heard from the
// leader while the statuses were being collected.
func (v *view) hasLeader() bool {
	l := v.latest.Leader
	if v.leader != nil || l.ID == "" {
		return v.leader != nil
	}
	return v.asked(l.ID, l.Address).isAlive() || slices.ContainsFunc(v.answers, func(a answer) bool {
		return a.status != nil && a.status.Leader.ID == l.ID && a.status.LastContact.Duration < a.askedAfter
	})
}

// isSettled reports whether the answers agree on a leader and on which servers are alive. The answers disagree during an
// election. They also disagree just after a server has died, until the other servers notice. isSettled is also false if
// there is a second leader, or if a follower rejects entries. These two conditions are normal for a moment after an
// election, so the caller asks the servers again before it reports either as a problem.
func (v *view) isSettled() bool {
	if slices.ContainsFunc(v.answers, func(a answer) bool { return a.status != nil && (v.isRival(a.status) || v.hasDuplicateID(a)) }) {
		return false
	}
	if v.leader == nil {
		return v.latest == nil || len(v.latest.Members) == 0 || v.hasLeader()
	}
	return !slices.ContainsFunc(v.leader.Members, func(m raft.Member) bool {
		return v.isInDoubt(m.Replication, v.asked(m.ID, m.Address)) || isRejecting(m.Replication)
	})
}

// isRejecting reports whether a member answers the leader but rejects the leader's entries. In that case the leader is
// still probing for the index at which the two logs match.
func isRejecting(r *raft.Replication) bool {
	return r != nil && r.Phase == phaseProbing && r.Behind > 0
}

// isInDoubt reports whether a member may have died without its leader noticing yet. That is the case if the leader still
// considers the member reachable, although nobody has heard from the member since the collection of statuses began. r is
// the leader's view of the member, or nil. a is the result of asking the member for its status.
func (v *view) isInDoubt(r *raft.Replication, a answer) bool {
	if r == nil || r.Phase == phaseUnreachable || a.isAlive() {
		return false
	}
	return r.Match == 0 || r.LastContact.Duration >= v.asked(v.latest.ID, v.latest.Address).askedAfter
}

// nonmembers returns the answers of servers that were removed from the cluster and still run.
func (v *view) nonmembers() []answer {
	return slices.DeleteFunc(slices.Clone(v.answers), func(a answer) bool {
		s := a.status
		return s == nil || s.LastIndex == 0 || v.member(s.ID) != nil || !v.wasRemoved(s) || v.isRival(s)
	})
}

// asked returns the result of the status request to the member with the given ID. If the member has reported no status,
// the result's error gives the reason. For example, a different server may have answered at the member's address.
func (v *view) asked(id raft.ServerID, address raft.ServerAddress) answer {
	found := answer{address: address, err: errNotAsked}
	if v.foreignAt(address) != nil {
		found.err = errors.New("the server there " + otherCluster)
	}
	for _, a := range v.answers {
		switch {
		case a.status != nil && a.status.ID == id && !v.hasDuplicateID(a):
			return a
		case a.address != address:
		case a.status == nil:
			found = a
		default:
			found.err = fmt.Errorf("another server, %s, answers at this member's address", a.status.ID)
		}
	}
	return found
}

var errNotAsked = errors.New("the server was not asked")

// isAlive reports whether the server has answered, even if only by rejecting the request.
func (a answer) isAlive() bool { return a.status != nil || errors.Is(a.err, errors.ErrUnsupported) }

// server builds the report's entry for one member: its condition, and how far it is behind the leader.
func (v *view) server(m raft.Member) Server {
	a := v.asked(m.ID, m.Address)
	s := Server{ID: m.ID, Address: m.Address, Voter: m.Voter, Staging: m.Staging, Status: a.status}
	if a.status == nil {
		s.Error = a.err.Error()
	}
	switch r := m.Replication; {
	case r != nil && r.Phase != phaseUnreachable && (r.Match > 0 || r.Behind > 0):
		s.Behind = &r.Behind
	case a.status != nil && v.last > 0:
		behind := v.last - min(v.last, a.status.DurableIndex)
		s.Behind = &behind
	}
	s.Level, s.State = v.state(&s, m.Replication, a)
	outdated := v.describeTooOld(m.Replication, a.status)
	switch r := m.Replication; {
	case a.status == nil && v.foreignAt(m.Address) != nil:
		s.Level, s.State, s.defect = Bad, v.foreignAt(m.Address).state(), foreign
	case isRefused(r):
		s.Level, s.State, s.defect = Bad, otherCluster+", according to the leader", foreign
	case s.Level == Bad:
	case outdated != "":
		s.Level, s.State, s.defect = Bad, outdated, tooOld
	// If v.last is at most 1, the cluster is still being bootstrapped, and an empty log is normal.
	case s.Voter && a.status != nil && a.status.LastIndex == 0 && v.last > 1 && !v.hasLeader():
		s.Level, s.State, s.defect = Bad, "has lost its data, and with it its vote", emptied
	case isRejecting(r):
		s.Level, s.State, s.defect = Bad, "rejects the leader's entries", rejecting
	case s.Level == Good && r != nil && r.Phase == phaseInstalling && r.Behind > 0:
		s.Level, s.State = Warning, "waits for a snapshot"
	}
	isInstalling := m.Replication != nil && m.Replication.SnapshotSize > 0
	if isInstalling {
		s.Progress = float64(m.Replication.SnapshotSent) / float64(m.Replication.SnapshotSize)
	} else if s.isBehind() {
		s.Progress = 1 - float64(*s.Behind)/float64(max(v.last, *s.Behind))
	}
	needsSnapshot := isInstalling || m.Replication != nil && m.Replication.Phase == phaseInstalling
	s.active = s.Level == Good || s.Level == Warning && !needsSnapshot && !s.isBehind()
	return s
}

// These constants are values of raft.Replication.Phase.
const (
	phaseProbing     = "probing"
	phaseInstalling  = "installing"
	phaseUnreachable = "unreachable"
)

func (s *Server) isBehind() bool { return s.Behind != nil && *s.Behind > farBehind }

// lacksSpace reports whether the server's disk is full or too small for the next snapshot.
func (s *Server) lacksSpace() bool {
	return s.Status != nil && s.Status.Space != nil && (s.Status.Space.Low || s.Status.Space.Full)
}

func (s *Server) isFull() bool { return s.lacksSpace() && s.Status.Space.Full }

// state rates a member as Good, Warning, Bad or Unknown, and describes its condition in a few words. r is the
// leader's view of the member, or nil if the leader's status is not available.
func (v *view) state(s *Server, r *raft.Replication, a answer) (Level, string) {
	isReached := r != nil && r.Phase != phaseUnreachable
	if a.status == nil {
		switch {
		case v.isInDoubt(r, a):
			return Unknown, "unknown: the status request failed: " + cause(a.err)
		case isReached && r.SnapshotSize > 0:
			return Warning, installing(r)
		case isReached && s.isBehind():
			return Warning, fmt.Sprintf("is %d entries behind", *s.Behind)
		case isReached && errors.Is(a.err, errors.ErrUnsupported):
			return Good, "up to date; its release does not report a status"
		case isReached:
			return Good, "up to date; the status request failed: " + cause(a.err)
		case v.leader == nil && s.ID == v.latest.Leader.ID && v.hasLeader():
			return Good, "is the leader, according to its followers"
		case errors.Is(a.err, errors.ErrUnsupported):
			return Unknown, "unknown: its release does not report a status"
		case v.leader == nil && v.hasLeader():
			return Unknown, "unknown: the status request failed: " + cause(a.err)
		default:
			return Bad, "does not answer: " + cause(a.err)
		}
	}
	own := a.status
	isStuck := own.WriteAge.Duration > max(hungWrite, 10*own.WriteTime.Duration)
	switch {
	case own.Role == raft.RoleStopped:
		return Bad, "has stopped: " + cmp.Or(own.StoreError, "it was shut down")
	case s.isFull():
		return Bad, "its disk is full"
	case own.DisputedIndex > 0:
		return Bad, fmt.Sprintf("may have the last copy of committed entries up to %d, which the leader lacks", own.DisputedIndex)
	case own.StoreError != "":
		return Bad, own.StoreError
	case isStuck:
		return Bad, "its disk hangs: a write has taken " + span(own.WriteAge.Duration) + " so far"
	case r != nil && !isReached && certificateOf(own).Refused:
		return Bad, own.Certificate.Error
	case r != nil && !isReached:
		return Bad, "does not answer the leader: " + cmp.Or(lastPart(r.LastError), "no connection")
	case r != nil && r.SnapshotSize > 0:
		return Warning, installing(r)
	case s.isBehind():
		return Warning, fmt.Sprintf("is %d entries behind", *s.Behind)
	case own.CommitIndex > own.AppliedIndex+farBehind:
		return Warning, fmt.Sprintf("its state machine has %d entries to apply", own.CommitIndex-own.AppliedIndex)
	case s.Staging:
		return Warning, "becomes a voter once it has kept up for a while"
	case certificateOf(own).Error != "" && (own.Leader.ID != "" || !v.hasLeader()):
		return Warning, own.Certificate.Error
	case !v.hasLeader():
		return Good, fmt.Sprintf("has %d entries, waits for a majority", own.LastIndex)
	case own.Leader.ID == "":
		return Bad, "has no contact with a leader"
	case s.lacksSpace():
		return Warning, "its disk is filling up: the next snapshot may not fit"
	case own.WriteTime.Duration > slowWrite:
		return Warning, "its disk is slow"
	default:
		return Good, "up to date"
	}
}

func installing(r *raft.Replication) string {
	if r.SnapshotSent < r.SnapshotSize {
		return fmt.Sprintf("is catching up: has received %s of a %s snapshot", megabytes(r.SnapshotSent), megabytes(r.SnapshotSize))
	}
	return "is catching up: restoring a snapshot of " + megabytes(r.SnapshotSize)
}

// quorum holds the number of voters, the size of a majority, and how many voters are active or in an unknown
// state.
type quorum struct {
	voters  int
	need    int // size of a majority
	active  int // voters that currently take part in writes
	unknown int // voters whose state is not known
}

func quorumOf(servers []Server) (q quorum) {
	for i := range servers {
		if s := &servers[i]; s.Voter {
			q.voters++
			if s.active {
				q.active++
			} else if s.Level == Unknown {
				q.unknown++
			}
		}
	}
	q.need = q.voters/2 + 1
	return q
}

// mayStop reports whether a majority is known to stay active without server s.
func (q quorum) mayStop(s *Server) bool {
	if s.Voter && s.active {
		return q.active-1 >= q.need
	}
	return q.active >= q.need
}

// describeLeader returns a sentence that names the leader and the reason for the last change of leadership.
func (v *view) describeLeader() string {
	l := v.latest.Leader
	since := ""
	if !l.Since.IsZero() {
		since = " for " + span(max(0, v.now.Sub(l.Since)))
	}
	reason := ""
	if l.Reason != "" {
		reason = ": " + l.Reason
	}
	if l.ID == "" {
		return "There has been no leader" + since + reason + "."
	}
	if !v.hasLeader() {
		return "The last leader, " + string(l.ID) + ", does not answer."
	}
	return string(l.ID) + " has been the leader" + since + reason + "."
}

// summarize returns the overall health of the cluster, and one or two sentences on whether writes work.
func (v *view) summarize(servers []Server, q quorum) (Health, string) {
	out, trouble := idsAt(servers, Bad), idsAt(servers, Warning)
	var full []string
	for _, s := range servers {
		if s.Voter && s.isFull() {
			full = append(full, string(s.ID))
		}
	}
	isLeaderFull := slices.Contains(full, string(v.latest.Leader.ID))
	switch {
	case isLeaderFull, q.active+q.unknown < q.need && q.active+q.unknown+len(full) >= q.need:
		return Stopped, "Nothing can be written: " + subject(full, "has", "have") + " no disk space left."
	case q.voters-len(emptiedIn(servers)) < q.need:
		return Stopped, "Nothing can be written, and no election can succeed: " + subject(emptiedIn(servers), "has lost its", "have lost their") + " data."
	case q.active+q.unknown < q.need:
		var missing []string
		for i := range servers {
			if s := &servers[i]; s.Voter && !s.active {
				missing = append(missing, string(s.ID))
			}
		}
		return Stopped, "Nothing can be written: " + subject(missing, "is", "are") + " missing."
	case !v.hasLeader():
		return Stopped, "Nothing can be written: there is no leader at the moment."
	}
	warning := ""
	if q.active == q.need && q.active < q.voters && q.unknown == 0 {
		warning = " One more failure stops them."
	}
	switch {
	case len(out) > 0:
		return Degraded, "Writes work without " + and(out) + "." + warning
	case len(trouble) > 0:
		return Degraded, "Writes work. " + subject(trouble, "needs", "need") + " attention." + warning
	case q.unknown > 0 || v.leader == nil:
		return Degraded, "Writes work, as far as can be known."
	case len(v.nonmembers()) > 0:
		return Well, "All members are well."
	default:
		return Well, "All is well."
	}
}

// emptiedIn returns the IDs of the voters that are running but have lost their data.
func emptiedIn(servers []Server) (names []string) {
	for _, s := range servers {
		if s.defect == emptied {
			names = append(names, string(s.ID))
		}
	}
	return names
}

// idsAt returns the IDs of the servers whose condition has the given severity.
func idsAt(servers []Server, level Level) (names []string) {
	for _, s := range servers {
		if s.Level == level {
			names = append(names, string(s.ID))
		}
	}
	return names
}
