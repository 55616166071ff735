package fleet

import (
	"cmp"
	"context"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
)

// A Report describes the fleet, as one host finds it by asking all.
type Report struct {
	By     raft.ServerID
	Shards int

	// HasFleet is false if no answering host has a copy of the directory, the replicated list of
	// the fleet's hosts and shards.
	HasFleet bool

	// Standstill is the reason why the directory cannot be read, or "". No replica moves between
	// hosts meanwhile.
	Standstill string

	// IsShutOut says that the directory works, but does not admit the reporting host yet.
	// Standstill then has the reason, and concerns only this host.
	IsShutOut bool

	Hosts      []HostReport // The hosts are sorted by zone.
	Moves      []Move
	NoMajority []string // These shards have a copy, but no leader.
	NoCopy     []string // No answering host has a copy of these shards.
	Troubles   []Trouble

	Pending map[string]string // What the reporting host is still doing or cannot do, by group.
}

// A HostReport describes one host. A host that does not answer is silent, and becomes dead when the
// fleet gives it up after Config.DeadAfter. Endpoint is the host's URL for clients. Retired says
// that an operator has asked to move all replicas off the host.
type HostReport struct {
	ID             raft.ServerID
	Zone, Endpoint string
	State          string // The state is "up", "silent" or "dead".
	Seed           bool   // New hosts find the fleet through this one.
	LowDisk        bool   // The host is short of disk space. Placement ignores that.
	Retired        bool
	MayStop        bool     // The host is retired, has said that it has no copy, and no group needs it.
	Replicas       []string // The shards that the host stores or, if it does not answer, is a member of.
	Leads          int      // The number of shards that the host leads.
}

// A Move describes a shard whose replicas are not yet where they belong. The hosts in To have yet
// to get a healthy replica, and those in From have yet to give theirs up.
type Move struct {
	Shard    string
	Sound    int // The number of healthy replicas, wherever they are.
	From, To []raft.ServerID
}

// A Trouble is a replica that does not run, is damaged, disagrees with the other replicas, or is of
// another cluster than its leader. Such a replica needs an operator, unless it is only starting.
type Trouble struct {
	Host          raft.ServerID
	Group, Reason string
}

// IsAtRest reports whether every shard has its healthy replicas in their places, and no others.
func (r *Report) IsAtRest() bool {
	// Standstill is the error, if any, that keeps the fleet's list of hosts from being read.
	return r.Standstill == "" && len(r.Moves)+len(r.NoMajority)+len(r.NoCopy)+len(r.Troubles) == 0
}

// Report asks all hosts about all groups. It also works if the directory, the fleet's replicated
// list of hosts and shards, cannot be read: it then uses the local copy, and gives the reason in
// Standstill.
func (f *Fleet[S]) Report(ctx context.Context) *Report {
	report := &Report{By: f.hostID, Shards: len(f.shards), Pending: map[string]string{}}
	for group, err := range f.lastReconcile.Load().pendingByGroup {
		report.Pending[group] = err.Error()
	}
	v, err := f.readDirectory(ctx)
	if err != nil {
		v, report.Standstill = f.localDirectory(), err.Error()
	}
	// Every host should have the directory, so the answers about it show which hosts are up.
	directorySurvey := f.surveyGroup(f.directoryGroup, f.knownAddresses(v), waitForAllHosts)
	report.HasFleet = len(directorySurvey.hostsWithCopy()) > 0
	// This host cannot join the directory while another member has its address.
	if err := f.checkAddressIsFree(directorySurvey.leaderStatus); err != nil {
		report.Standstill, report.IsShutOut = err.Error(), true
	}
	for _, id := range f.knownHosts(v) {
		report.addHost(id, v, directorySurvey, f.config.Seeds)
		report.addTroubleIfAny(f.directoryGroup, directorySurvey.answersByHost[id], directorySurvey.leaderStatus)
	}
	slices.SortStableFunc(report.Hosts, func(a, b HostReport) int { return cmp.Compare(a.Zone, b.Zone) })

	// Silent hosts are not asked again, since each shard would wait for them.
	isSilent := func(address string) bool { return slices.Contains(directorySurvey.silentAddresses, address) }
	answering := slices.DeleteFunc(f.knownAddresses(v), isSilent)
	var surveys syncMap[string, *groupSurvey]
	forEachGroup(f.shards, func(shard string) error {
		surveys.set(shard, f.surveyGroup(shard, answering, waitForAllHosts))
		return nil
	})
	eligible := v.eligibleHosts()
	for _, shard := range f.shards {
		report.addShard(shard, surveys.get(shard), chooseDesiredHosts(shard, eligible))
	}
	return report
}

// addHost adds a host to the report. v is the directory, the fleet's list of hosts. directorySurvey
// has the hosts' answers about the directory's Raft group, and so shows which are up.
func (r *Report) addHost(id raft.ServerID, v *directoryView, directorySurvey *groupSurvey, seeds []string) {
	record := v.recordOfHost(id)
	h := HostReport{ID: id, Zone: record.Zone, Endpoint: record.Endpoint, State: "dead", Retired: record.Retired}
	if answer, hasAnswered := directorySurvey.answersByHost[id]; hasAnswered {
		h.State, h.LowDisk = "up", answer.Status != nil && reportsLowDisk(*answer.Status)
	} else if v.isLiveHost(id) || r.Standstill != "" {
		// A host is dead once the directory's Raft group has removed it. That is unknown while the
		// directory cannot be read, which r.Standstill reports.
		h.State = "silent"
	}
	h.Seed = slices.ContainsFunc(seeds, func(seed string) bool { return hashAddress(raft.ServerAddress(seed)) == record.AddressHash })
	// addShard clears MayStop if a shard may still need the host.
	h.MayStop = h.Retired && r.Standstill == "" && !v.liveHosts[id].Voter
	r.Hosts = append(r.Hosts, h)
}

// addShard adds the hosts' answers about one shard to the report: which hosts store and lead the
// shard, and whether it lacks a copy, lacks a leader, or has yet to move to its desired hosts.
func (r *Report) addShard(shard string, survey *groupSurvey, desiredHosts []raft.ServerID) {
	move, newest := Move{Shard: shard}, survey.newestStatus()
	for i := range r.Hosts {
		h := &r.Hosts[i]
		answer, hasAnswered := survey.answersByHost[h.ID]
		r.addTroubleIfAny(shard, answer, survey.leaderStatus)
		isInvolved := answer.Stored || hasMember(newest, h.ID)
		if answer.Stored || !hasAnswered && isInvolved {
			h.Replicas = append(h.Replicas, shard)
		}
		if isInvolved || !hasAnswered {
			// A host must stay while the shard uses it, or may do so.
			h.MayStop = false
		}
		if h.ID == survey.leaderStatus.ID {
			h.Leads++
		}
		hasHealthyReplica := answer.Stored && isHealthyVoter(survey.leaderStatus, h.ID)
		if hasHealthyReplica {
			move.Sound++
		}
		if isDesired := slices.Contains(desiredHosts, h.ID); isDesired && !hasHealthyReplica {
			move.To = append(move.To, h.ID)
		} else if !isDesired && isInvolved {
			move.From = append(move.From, h.ID)
		}
	}
	switch {
	case len(survey.hostsWithCopy()) == 0:
		r.NoCopy = append(r.NoCopy, shard)
	case survey.leaderStatus.ID == "":
		r.NoMajority = append(r.NoMajority, shard)
	// Standstill is set if the list of hosts cannot be read, and the desired hosts may then be
	// stale.
	case r.Standstill == "" && (len(move.From)+len(move.To) > 0 || len(desiredHosts) < replicasPerShard):
		r.Moves = append(r.Moves, move)
	}
}

// addTroubleIfAny adds a host's replica to the report if it is stopped, damaged, or of another
// cluster than the leader.
func (r *Report) addTroubleIfAny(group string, answer raftgroups.ReplicaStatus, leaderStatus raft.Status) {
	reason := ""
	switch {
	case !mayHaveCopy(answer):
	case answer.Status == nil:
		reason = "stored, but not running"
	case haveDifferentClusterIDs(*answer.Status, leaderStatus):
		reason = "of another cluster than the leader"
	default:
		reason = integrityProblem(*answer.Status, answer.Host)
	}
	if reason != "" {
		r.Troubles = append(r.Troubles, Trouble{answer.Host, group, reason})
	}
}
