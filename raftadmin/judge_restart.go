package raftadmin

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/protocol/health"
)

// This file decides whether a member may be restarted now.

// checkRestart returns nil if the other members will serve clients while s is down, and s can come
// back. Otherwise the error gives the reason and the next step.
func (v *view) checkRestart(r *Report, s *Server) error {
	// In a conflict, two servers claim to lead, or the operator has named one that is no member.
	if r.Conflict != "" {
		return fmt.Errorf("do not restart any server now: %s", r.Conflict)
	}
	// After a restart, s needs new TLS connections, which the certificates must allow.
	if err := checkReconnect(r.Servers, s); err != nil {
		return fmt.Errorf("%w. Correct the certificates or their authorities first", err)
	}
	if s.conditions.Has(anyDamage) {
		return fmt.Errorf("%s might not start again. %s", s.ID, asPlainText(v.adviseDamage(s)))
	}
	// Other conditions too can take away the ability to return after a stop.
	if !s.conditions.Allow(health.Return) {
		return fmt.Errorf("%s might not start again: %s. %s", s.ID, s.State, v.nextStep(s))
	}
	if !v.hasLeader() {
		return fmt.Errorf("writes would stop without %s. Current state of the cluster: %s Ask again when there is a leader; raftctl status says more", s.ID, r.Summary)
	}
	if err := v.checkOthersServe(r, s); err != nil {
		return err
	}
	// A member whose configuration has other voters than the cluster's may lead beside the leader,
	// or block an election.
	if i := slices.IndexFunc(r.Servers, func(o Server) bool { return v.hasOtherVoters(&o) }); i >= 0 {
		return fmt.Errorf("the members do not agree on the voters. %s", asPlainText(v.adviseVoters(&r.Servers[i])))
	}
	// Last, s must keep its state while that of another member is wrong or has not been compared
	// with the rest.
	return v.checkStatesConfirmed(s)
}

// wouldServeClients reports whether a member acknowledges entries in time, and would serve clients
// after a change of leader. It ignores a state machine that differs from the majority's or lags,
// because checkStatesConfirmed and checkOthersServe judge those.
func (s *Server) wouldServeClients() bool {
	// CannotForward and NoMajority depend on which server leads now.
	const ignored = health.Diverged | health.FSMLags | health.CannotForward | health.NoMajority
	return s.acknowledgesInTime() && (s.conditions &^ ignored).Allow(health.Serve)
}

// checkOthersServe returns an error unless clients would be served without s.
func (v *view) checkOthersServe(r *Report, s *Server) error {
	majority, leader := quorumOf(r.Servers).majority, r.Find(v.latestStatus.Leader.ID)
	others := slices.DeleteFunc(slices.Clone(r.Servers), func(o Server) bool { return !o.Voter || o.ID == s.ID })
	// firstFailingVoter returns the first of the other voters that fails a test, if too few pass
	// it.
	firstFailingVoter := func(minPassing int, passes func(*Server) bool) *Server {
		failing := slices.DeleteFunc(slices.Clone(others), func(o Server) bool { return passes(&o) })
		if len(others)-len(failing) >= minPassing || len(failing) == 0 {
			return nil
		}
		return &failing[0]
	}
	const clientsWouldWait = "clients would have to wait without %s, because of %s: %s. %s"
	if len(others) < majority {
		return fmt.Errorf("writes would stop without %s: the cluster has too few voters. Add voters until there are three, or accept the pause", s.ID)
	}
	// Writes need a majority, and a leader, that acknowledge entries in time.
	o := firstFailingVoter(majority, (*Server).acknowledgesInTime)
	if o == nil && leader != nil && leader != s && !leader.acknowledgesInTime() {
		o = leader
	}
	if o != nil {
		return fmt.Errorf("writes would stop without %s, because of %s: %s. %s", s.ID, o.ID, o.State, v.nextStep(o))
	}
	leaderServes := leader != nil && leader.wouldServeClients()
	isServingVoter := s.Voter && s.wouldServeClients()
	isHungFollower := s != leader && s.conditions.Has(health.FSMHangs)
	if leaderServes && !isServingVoter || isHungFollower {
		return nil // the clients do not depend on s
	}
	// A majority must also be able to serve clients after a change of leader.
	if o := firstFailingVoter(majority, (*Server).wouldServeClients); o != nil {
		return fmt.Errorf(clientsWouldWait, s.ID, o.ID, o.State, v.nextStep(o))
	}
	// If the state machine of s keeps up, that of at least one other voter must too.
	appliesInTime := func(o *Server) bool { return o.wouldServeClients() && !o.conditions.Has(health.FSMLags) }
	if o := firstFailingVoter(1, appliesInTime); o != nil && appliesInTime(s) {
		return fmt.Errorf(clientsWouldWait, s.ID, o.ID, o.State, v.nextStep(o))
	}
	return nil
}

// nextStep returns the advice on one member as plain text, for use in an error. The level Unknown
// means that no status shows whether the member is well.
func (v *view) nextStep(s *Server) string {
	if s.Level == Unknown {
		return fmt.Sprintf("Ask again in a moment. If %s can't report its status, check it in another way, and restart without this check.", s.ID)
	}
	return asPlainText(cmp.Or(v.adviseServer(s), "raftctl status says what to do."))
}

// asPlainText returns a line of advice without the markers that markCommands has put around its
// commands, for use in an error.
func asPlainText(line string) string {
	advice := []string{line}
	finishMarkup(advice)
	return plainAdvice(advice)[0]
}

// mayRestart returns nil if the server may be restarted now, or else the reason why not.
func (r *Report) mayRestart(id raft.ServerID) error {
	// In a conflict, two servers claim to lead, or the operator has named one that is no member.
	if r.Conflict != "" {
		return fmt.Errorf("do not restart any server now: %s", r.Conflict)
	}
	if err := r.checkMember(id); err != nil {
		return err
	}
	// The conversion through runes replaces invalid UTF-8, as JSON has done to the IDs in the
	// report.
	switch s := r.Find(raft.ServerID([]rune(id))); {
	case s != nil && s.Restart:
		return nil
	case s != nil && s.RestartRefusal != "":
		return errors.New(s.RestartRefusal)
	default: // the report comes from the handler of an earlier release
		return fmt.Errorf("%s may not be restarted now. Current state of the cluster: %s raftctl status says what to do", id, r.Summary)
	}
}
