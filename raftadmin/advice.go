package raftadmin

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/transport"
)

// This file builds the sentences of advice in a Report.

// longElection is how long a cluster may be without a leader before the report advises the operator to investigate
// instead of waiting.
const longElection = time.Minute

var recoveryAdvice = withCommands("stop all servers, and run `raftctl recover DIR...`, which finds the most complete log.")

// advise returns sentences that tell the operator what to do about the members, the most urgent first.
func (v *view) advise(servers []Server, q quorum) (advice []string) {
	advice = adviseDisputes(servers)
	if q.active+q.unknown < q.need {
		return append(advice, adviseWithoutMajority(servers, q)...)
	}
	if !v.hasLeader() {
		advice = append(advice, "Ask again in a few seconds: the servers are electing a leader.")
		if since := v.latest.Leader.Since; v.latest.Leader.ID == "" && !since.IsZero() && v.now.Sub(since) > longElection {
			advice = append(advice, "Elections have failed for "+span(v.now.Sub(since))+", and the servers' logs say why. Check that the servers can reach each other. "+
				"Only if most of them refuse to vote because they have lost their data: "+recoveryAdvice)
		}
		return advice
	}
	for i := range servers {
		s := &servers[i]
		switch {
		case s.isFull(): // adviseSpace gives the advice for this case
		case s.defect == foreign:
			advice = append(advice, v.adviseForeignMember(s))
		case s.isDisputing(): // adviseDisputes gives the advice for this case
		case s.defect == tooOld: // adviseVersions gives the advice for this case
		case s.State == stateDiverged, s.State == stateUndecided: // adviseStates gives the advice for this case
		case s.defect == rejecting:
			advice = append(advice, fmt.Sprintf("%s at %s rejects the leader's entries, and its log messages say why. If this lasts, its history differs from the cluster's: "+
				"%s, and keep its files, which may be the only copy of some writes.", s.ID, s.Address, stopAt(v.latest, "there")))
		case s.Status != nil && s.State == certificateOf(s.Status).Error: // adviseCertificates gives the advice for this case
		case s.Level == Bad && s.Status == nil && isAboutDates(s.Error):
			advice = append(advice, adviseHandshake(s.ID, explainDates(s.Error)))
		case s.Level == Bad && s.Status == nil && v.leader != nil: // the leader can't reach the server either
			advice = append(advice, fmt.Sprintf(withCommands("Start %s again. If it is gone for good: `raftctl remove %s %s`"), s.ID, operands(s.ID), quote(v.leader.Address)))
		case s.Level == Bad && s.Status != nil && s.Restart:
			advice = append(advice, fmt.Sprintf("Check %s: %s. You can stop this server without interrupting writes.", s.ID, s.State))
		case s.Level == Warning && (!s.active || s.Staging):
			advice = append(advice, fmt.Sprintf("Wait for %s to catch up.", s.ID))
		case s.Level == Bad, s.Level == Warning && !s.lacksSpace():
			advice = append(advice, fmt.Sprintf("Check %s: %s.", s.ID, s.State))
		}
	}
	return advice
}

// isDisputing reports whether the leader contradicts entries that this server knows to be committed.
func (s *Server) isDisputing() bool { return s.Status != nil && s.Status.DisputedIndex > 0 }

// adviseDisputes returns advice on each server that may have the last copy of committed entries. The operator must choose
// between keeping those entries and keeping the cluster's later writes.
func adviseDisputes(servers []Server) (advice []string) {
	for _, s := range servers {
		if s.isDisputing() {
			advice = append(advice, fmt.Sprintf("%[1]s may have the last copy of acknowledged writes: stop it and copy its directory, then choose. "+
				withCommands("To keep those writes and lose all later ones, stop all servers, run `raftctl recover -yes DIR` on the directory of %[1]s alone, ")+
				"and start the others on new directories only. "+
				"To keep the later ones, remove %[1]s and add it again on a new directory.", s.ID))
		}
	}
	return advice
}

// adviseForeignMember returns advice on replacing a member whose address is now used by a server of another cluster.
func (v *view) adviseForeignMember(s *Server) string {
	advice := fmt.Sprintf(withCommands("Start the real %s on its own files, or on a new directory. If it is gone for good: `raftctl remove %s %s`"),
		s.ID, operands(s.ID), quote(v.latest.Leader.Address))
	if v.foreignAt(s.Address) != nil { // adviseOtherCluster gives the advice on the other cluster's server
		return advice
	}
	return fmt.Sprintf("The server at %s %s: keep its files, which may be the only copy of that cluster's writes. %s %s",
		s.Address, otherCluster, adviseLockOut(s.ID), advice)
}

var suggestedCommand = regexp.MustCompile("`raftctl \\w+")

// addFlags inserts flags into every raftctl command in the advice.
func (r *Report) addFlags(flags string) { insertFlags(r.Advice, flags) }

func insertFlags(advice []string, flags string) {
	editCommands(advice, suggestedCommand, func(parts []string) string { return parts[0] + flags })
}

// adviseSpace returns advice on every server that is short of disk space.
func adviseSpace(servers []Server) (advice []string) {
	for _, s := range servers {
		if s.lacksSpace() {
			advice = append(advice, spaceAdvice(s.ID, s.Status.Space))
		}
	}
	return advice
}

func spaceAdvice(id raft.ServerID, space *raft.Space) string {
	if space.OutOfInodes && space.Free >= space.Needed {
		return fmt.Sprintf("The file system of %s is out of inodes, although it has %s free: delete files of other programs there, or enlarge it. "+
			"Delete none of the server's files; it needs no restart.", id, megabytes(space.Free))
	}
	if space.OutOfInodes {
		return fmt.Sprintf("Give %s more disk space and more inodes: it has %s free and needs %s. Delete none of its files; it needs no restart.",
			id, megabytes(space.Free), megabytes(space.Needed))
	}
	return fmt.Sprintf("Give %s more disk space: it has %s free and needs %s. Delete none of its files; it needs no restart.",
		id, megabytes(space.Free), megabytes(space.Needed))
}

// adviseWithoutMajority returns the advice for a cluster with too few active voters. Because raftctl recover loses data,
// the advice mentions that command only if the running voters can't become a majority.
func adviseWithoutMajority(servers []Server, q quorum) (advice []string) {
	var down []string
	hasStranger := false
	for _, s := range servers {
		switch {
		case !s.Voter || s.active || s.Level == Unknown || s.isFull() || s.isDisputing() || s.defect == tooOld:
		case s.defect == emptied:
			advice = append(advice, fmt.Sprintf("%s runs without its data, and only a leader can add it again. If its old directory still exists, start the server on that directory.", s.ID))
		case s.defect == foreign:
			down, hasStranger = append(down, "the real "+string(s.ID)), true
		case s.Level == Bad && s.Status == nil && !isAboutDates(s.Error):
			down = append(down, string(s.ID))
		default:
			advice = append(advice, fmt.Sprintf("Check %s: %s.", s.ID, s.State))
		}
	}
	if len(down) > 0 && q.voters-len(emptiedIn(servers)) >= q.need {
		which := and(down)
		if q.need-q.active-q.unknown == 1 {
			which = or(down)
		}
		advice = append(advice, fmt.Sprintf("Start %s. Once %d of the %d voters run, the cluster accepts writes again and nothing is lost.", which, q.need, q.voters))
	}
	if q.voters-len(down)-len(emptiedIn(servers)) < q.need {
		condition := "Only if their disks are lost for good"
		if hasStranger {
			condition += ", and the other cluster was not recovered from this one"
		}
		advice = append(advice, condition+": "+recoveryAdvice)
	}
	return advice
}

// adviseRestart returns a sentence that lists the servers that may be restarted, the leader last.
func (v *view) adviseRestart(servers []Server) string {
	var may []string
	last := ""
	for _, s := range servers {
		switch {
		case !s.Restart || !s.active && s.Level != Unknown:
		case s.ID == v.latest.Leader.ID:
			last = string(s.ID)
		default:
			may = append(may, string(s.ID))
		}
	}
	switch {
	case len(may) == 0 && last == "" && hasCertificateError(servers):
		return "Restart no server now: because of a certificate error, a restarted server could not reconnect."
	case len(may) == 0 && last == "" && len(idsAt(servers, Unknown)) > 0:
		return "Restart no server now: writes might stop."
	case len(may) == 0 && last == "" && len(idsAt(servers, Bad)) > 0:
		return "Restart no other server now: writes would stop."
	case len(may) == 0 && last == "":
		return "Restart no server now: writes would stop."
	case last != "":
		return "Safe to restart, one at a time: " + strings.Join(append(may, last), ", ") + " (the leader last)."
	default:
		return "Safe to restart, one at a time: " + strings.Join(may, ", ") + "."
	}
}

// adviseWithoutStatus returns the reason why each server has not reported its status, and what to try next.
func adviseWithoutStatus(answers []answer) (advice []string) {
	for _, a := range answers {
		why := cause(a.err)
		if a.isAlive() {
			why = "runs, but is of an older version or of hashicorp/raft"
		} else if errors.Is(a.err, transport.ErrGroupAbsent) {
			why = "runs, but has no group of the name that -group gives"
		}
		advice = append(advice, fmt.Sprintf("%s: %s", a.address, why))
	}
	if slices.ContainsFunc(answers, func(a answer) bool { return isAboutDates(a.err.Error()) }) {
		return append(advice, datesAdvice)
	}
	return append(advice, "Check that this is a member's Raft address, not its address for clients. If it is, ask another member.",
		withCommands("Servers with TLS need `-tls`. With `-group NAME`, a host answers only for a group that it runs."))
}

// adviseNonmembers returns advice on the servers that were removed from the cluster but are still running.
func (v *view) adviseNonmembers() (advice []string) {
	for _, a := range v.nonmembers() {
		advice = append(advice, fmt.Sprintf("%s at %s is not a member of this cluster: %s, or add it again.", a.status.ID, a.address, stopAt(a.status, "there")))
	}
	return advice
}
