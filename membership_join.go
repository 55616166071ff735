package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
)

// This file implements AddServer, and the promotion of Staging servers.
//
// R30: The only record that a server is to become a voter is its Staging suffrage in the
// configuration. A leader that dies therefore leaves nothing to clean up. Any leader promotes a
// Staging server once that server has kept up with the log for a HeartbeatTimeout (§4.2.1 of the
// dissertation). A server that supports callBack must also have shown that it can reach the leader.

// joinCall is a pending AddServer call. The leader keeps it until the server is a voter. Once the
// server is Staging, its promotion no longer depends on the call.
type joinCall struct {
	server          Server
	result          chan error // capacity 1, so that responding never blocks
	since           time.Time  // when the server was first probed
	refused         bool       // the server has rejected the probe, and will be probed once more
	hasPassedProbe  bool       // the server has passed the probe, or needs none
	added           bool       // the server has been added to the configuration
	reportedVersion uint64     // the Config.Version that the server has reported (R42)

	// isAdmission is true if the call admits a server with an empty log (R31). Such a call
	// completes as soon as a configuration that lists the server as a non-voting member is
	// committed.
	isAdmission bool

	index uint64 // the index of the configuration that completes the call; 0 until there is one
}

func newJoinCall(id ServerID, address ServerAddress) *joinCall {
	return &joinCall{server: Server{Staging, id, address}, result: make(chan error, 1)}
}

// isMember reports whether the server being added already has the address and suffrage that this
// call needs. s is the server's entry in the configuration.
func (j *joinCall) isMember(s Server) bool {
	if s.Address != j.server.Address {
		return false
	}
	if j.isAdmission {
		return s.Suffrage != Voter
	}
	return s.Suffrage != Nonvoter
}

// respond delivers the result to the caller that is waiting for a server to be added. Later results
// are ignored.
func (j *joinCall) respond(err error) {
	select {
	case j.result <- err:
	default:
	}
}

// AddServer adds a server as a voter, without letting the quorum depend on it before it has caught
// up. It must be called on the leader.
//
// The leader first probes the server. The call fails if nothing responds at address, if a server
// with another ID does, or if the server belongs to another cluster. The server then joins without
// a vote, as [Staging]. It is promoted once it has kept up with the log for Config.HeartbeatTimeout
// and has shown that it can reach the leader. AddServer blocks until the promotion is committed or
// ctx is done. It returns nil at once if the server is already a voter at address.
//
// After an error that matches [ErrNoEffect] nothing has changed. After any other error the server
// may be a Staging member. It does not affect the quorum, and any leader promotes it when it is
// ready, even if no call is waiting. So it is always safe to repeat the call, on any leader.
// [Raft.RemoveServer] undoes it.
func (r *Raft) AddServer(ctx context.Context, id ServerID, address ServerAddress) error {
	return r.join(ctx, newJoinCall(id, address))
}

// join submits a call that adds a server, and waits until the call is complete or ctx is done. It
// first checks the FSM version that the new server supports.
func (s *shared) join(ctx context.Context, j *joinCall) (err error) {
	switch {
	case s.protocol < 3:
		return ErrUnsupportedProtocol
	case ctx.Err() != nil:
		return notAdded(j.server.ID, ctx.Err())
	}
	j.reportedVersion, err = s.checkJoinerVersion(ctx, j.server.ID, j.server.Address)
	if err != nil {
		return err
	}
	s.submit(j, j.respond)
	select {
	case err := <-j.result:
		return err
	case <-ctx.Done():
		s.submit(joinEndedEvent{j, ctx.Err()}, j.respond)
		return <-j.result
	}
}

// notAdded returns the error for a call of AddServer that has failed without changing the
// configuration.
func notAdded(id ServerID, err error) error {
	return withoutEffect(fmt.Errorf("server %s was not added: %w", id, err))
}

// joinEndedEvent reports that the context of an AddServer call is done.
type joinEndedEvent struct {
	join *joinCall
	err  error
}

// askedEvent reports the result of a pre-vote request that was sent as a probe, outside any
// election.
type askedEvent struct {
	call any // the *joinCall or *membershipCall that waits for the result; nil if none does
	resp *RequestPreVoteResponse
	err  error
}

// refusalKind is what the error of a pre-vote or a ping says about the server. Only the text of a
// server's error crosses the network.
type refusalKind int

const (
	noRefusal        refusalKind = iota // the request has succeeded, or failed for another reason
	knowsNoPreVote                      // the server says that it does not know the request
	hangsUpOnPreVote                    // see requestPreVote
	hasNoVote                           // the server waits for its admission (R31)
	isOfOtherCluster                    // (R38)
)

func classifyRefusal(err error) refusalKind {
	switch {
	case err == nil:
		return noRefusal
	case strings.Contains(err.Error(), errUnexpectedCommand.Error()):
		return knowsNoPreVote
	case errors.Is(err, errHangsUpOnPreVote):
		return hangsUpOnPreVote
	case strings.Contains(err.Error(), errNoVote.Error()):
		return hasNoVote
	case isOtherCluster(err):
		return isOfOtherCluster
	default:
		return noRefusal
	}
}

// joins holds the leader's pending AddServer calls. pickAutoChange makes the membership changes
// that they need.
type joins struct {
	*stepInputs
	term     uint64 // the leader's term
	versions *versions
	outbound outbound
	canProbe bool // the transport supports pre-vote

	// probe builds the pre-vote request that probes a new server.
	probe func(term uint64) *RequestPreVoteRequest

	calls []*joinCall
}

// begin registers an AddServer call and probes the server, unless it is already a member at this
// address.
func (js *joins) begin(j *joinCall, latest configEntry) {
	if err := j.check(latest); err != nil {
		j.respond(notAdded(j.server.ID, err))
		return
	}
	js.calls = append(js.calls, j)
	s, _ := latest.config.find(j.server.ID)
	j.since = js.now
	j.hasPassedProbe = j.isAdmission || s.Address == j.server.Address || !js.canProbe
	if !j.hasPassedProbe {
		js.ask(j.server, j, js.term)
	}
}

// ask probes a server that is to be added. The probe has no cluster ID, so that a server of any
// cluster answers it, with its own server ID and cluster ID. A server that waits for its admission
// answers only if term is the leader's.
func (js *joins) ask(to Server, call any, term uint64) {
	req := js.probe(term)
	req.Cluster = 0
	js.outbound.ask(to, req, call)
}

// check returns an error if the server cannot be added to the latest configuration.
func (j *joinCall) check(latest configEntry) error {
	if s, ok := latest.config.find(j.server.ID); ok && s.Suffrage == Voter {
		if s.Address == j.server.Address {
			return nil
		}
		return fmt.Errorf("that ID belongs to a voter at %s: if the voter has moved, call AddVoter with its new address; "+
			"a different server needs a different ID", s.Address)
	}
	if s, ok := latest.config.findAddr(j.server.Address); ok && s.ID != j.server.ID {
		return fmt.Errorf("%s is the address of %s, which has to be removed first", j.server.Address, s.ID)
	}
	_, err := nextConfiguration(latest.config, latest.index, j.change())
	return err
}

// change returns the membership change that adds the call's server as Staging.
func (j *joinCall) change() membershipChange {
	return membershipChange{command: stageServer, server: j.server.ID, address: j.server.Address}
}

// handleAsked accepts or rejects a joining server, based on its response to the probe.
func (js *joins) handleAsked(j *joinCall, e askedEvent) {
	if !slices.Contains(js.calls, j) {
		return
	}
	if e.err == nil && !e.resp.Granted && e.resp.Term <= js.term && js.now.Before(js.nextQuestion(j)) {
		j.refused = true
		return
	}
	if err := checkJoiner(e, js.term); err != nil {
		js.end(j, notAdded(j.server.ID, err))
		return
	}
	j.hasPassedProbe = true
}

// nextQuestion returns when the leader may probe a joining server again after the server has
// rejected a pre-vote. The delay is needed because a server rejects pre-votes for a
// HeartbeatTimeout after its last contact with a leader, even if that leader is gone.
func (js *joins) nextQuestion(j *joinCall) time.Time {
	return j.since.Add(js.conf().HeartbeatTimeout * 11 / 10)
}

// askAgain resends the pre-vote probe to each joining server that has rejected the first probe. It
// waits until the time that nextQuestion returns.
func (js *joins) askAgain() {
	for _, j := range js.calls {
		if j.refused && !js.now.Before(js.nextQuestion(j)) {
			j.refused = false
			js.ask(j.server, j, js.term)
		}
	}
}

// checkJoiner returns an error if the response to a probe shows that the server must not join. A
// server grants the pre-vote if its log is empty or is part of this cluster's log. If a server that
// rejects the pre-vote joined, it would either force its higher term on the cluster or lose its own
// log.
func checkJoiner(e askedEvent, term uint64) error {
	switch refusal := classifyRefusal(e.err); {
	case refusal == hangsUpOnPreVote || refusal == knowsNoPreVote:
		return nil // the server's release does not support pre-vote, so the probe cannot check it
	case refusal == isOfOtherCluster:
		return fmt.Errorf("the server has another cluster's data: keep a copy of the files of both; to let it join, empty its directory first: %w", e.err)
	case e.err != nil:
		return fmt.Errorf("the server has not answered: %w", e.err)
	case e.resp.Term > term:
		return fmt.Errorf("the server has seen term %d, and this cluster is in term %d: to let it join, empty its directory first",
			e.resp.Term, term)
	case !e.resp.Granted:
		return errors.New("the server has another leader, or a newer log than this cluster: " +
			"to let it join, empty its directory first")
	default:
		return nil
	}
}

// pickChange returns the next membership change that a pending AddServer call needs; wanted is
// false if there is none. It also fails calls that can no longer succeed. It skips the calls for
// which mustWait is true.
func (js *joins) pickChange(latest configEntry, mustWait func(*joinCall) bool) (c membershipChange, wanted bool) {
	for _, j := range slices.Clone(js.calls) {
		s, _ := latest.config.find(j.server.ID)
		switch tooOld := js.versions.checkStillJoins(j.server.ID, j.reportedVersion, latest.config); {
		case !j.hasPassedProbe || j.isMember(s) || mustWait(j):
		case j.added:
			js.end(j, fmt.Errorf("another call has removed or demoted %s while it was catching up", j.server.ID))
		case j.check(latest) != nil:
			js.end(j, notAdded(j.server.ID, j.check(latest)))
		case tooOld != nil:
			js.end(j, tooOld)
		case !wanted:
			c, wanted = j.change(), true
		}
	}
	return c, wanted
}

// answer completes the AddServer calls whose final configuration is at or below the commit index.
func (js *joins) answer(latest configEntry, commit uint64) {
	for _, j := range slices.Clone(js.calls) {
		if s, _ := latest.config.find(j.server.ID); j.index == 0 && j.isMember(s) {
			j.added = true
			if j.isAdmission || s.Suffrage == Voter {
				j.index = latest.index
			}
		}
		if j.isDoneBy(commit) {
			js.end(j, nil)
		}
	}
}

// isDoneBy reports whether the configuration that completes the call is at or below the commit
// index.
func (j *joinCall) isDoneBy(commit uint64) bool { return j.index > 0 && j.index <= commit }

// end removes a pending AddServer call, and gives its caller the result err.
func (js *joins) end(j *joinCall, err error) {
	js.calls = slices.DeleteFunc(js.calls, func(o *joinCall) bool { return o == j })
	j.respond(err)
}

// handleJoinEnded fails an AddServer call whose context is done, with an error that says what the
// call was waiting for.
func (l *leadership) handleJoinEnded(e joinEndedEvent) {
	if !slices.Contains(l.joins.calls, e.join) {
		return // the call has already completed
	}
	id := e.join.server.ID
	p := l.members.peer(id)
	switch {
	case !e.join.hasPassedProbe:
		l.joins.end(e.join, notAdded(id, fmt.Errorf("no server has answered at %s yet: %w", e.join.server.Address, e.err)))
	case p == nil || !e.join.added:
		l.joins.end(e.join, notAdded(id, fmt.Errorf("%s: %w", l.changesWaitFor(), e.err)))
	default:
		l.joins.end(e.join, fmt.Errorf("server %s is a member, and becomes a voter when it is ready: %s: %w",
			id, l.waitsFor(p), e.err))
	}
}

// pickAutoChange returns the next membership change that the leader makes on its own: a new
// address, the correction of a follower's configuration, a promotion, or a step of AddServer.
// wanted is false if none is due.
func (l *leadership) pickAutoChange() (c membershipChange, wanted bool) {
	if p := l.members.pendingSecondVoter(); p != nil {
		// No other change can commit before this voter is admitted, if it waits for that (R24).
		if c, wanted = l.joins.pickChange(l.configs.latest(), func(j *joinCall) bool { return j.server.ID != p.server.ID }); wanted {
			return c, true
		}
	}
	if c, wanted = l.addressBook.change(l.members.peer); wanted {
		return c, true
	}
	if l.voterLists.review(&l.members, l.probeUnlistedVoter) {
		return membershipChange{command: repeatConfiguration}, true
	}
	for _, p := range l.members.peers {
		if !p.isRemoved() && p.server.Suffrage == Staging && l.trackCatchUp(p) {
			c, wanted = membershipChange{command: Promote, server: p.server.ID, address: p.server.Address}, true
		}
	}
	if !wanted && len(l.joins.calls) > 0 {
		return l.joins.pickChange(l.configs.latest(), func(j *joinCall) bool {
			p := l.members.peer(j.server.ID)
			return j.isAdmission && p != nil && p.server.Suffrage == Voter && !l.members.mayDemote(p)
		})
	}
	return c, wanted
}

// trackCatchUp updates the record of a Staging server's progress, and reports whether the server is
// ready for promotion to voter.
func (l *leadership) trackCatchUp(p *peer) bool {
	if !l.members.trackCatchUp(p, !p.install.needsSnapshot) {
		return false
	}
	if p.announcedCallBack && !p.calledBack {
		// Allow three timeouts: the server calls back when its election timer fires, within two.
		if p.catchUp.HasKeptUp(l.now, 3*l.conf().HeartbeatTimeout) {
			l.telemetry.callBackFailed(p)
		}
		return false
	}
	return true
}

// mayDemote reports whether the voters other than p are known to be able to commit and to elect. If
// not, p must keep its vote: a demotion would halt the cluster.
func (m *members) mayDemote(p *peer) bool {
	return m.isMajority(m.votersWithout(p.server.ID), func(o *peer) bool {
		return m.isPeerAbleTo(o, health.Acknowledge|health.Vote) && !o.isHealthUncertain(m.now)
	})
}

// waitsFor explains, for an error message, why a Staging server has not been promoted yet.
func (l *leadership) waitsFor(p *peer) string {
	switch {
	case !p.contact.hasAnswered || p.contact.isSilent:
		return fmt.Sprintf("the server does not answer at %s", p.server.Address)
	case p.install.needsSnapshot, !p.catchUp.HasKeptUp(l.now, l.conf().HeartbeatTimeout):
		text := fmt.Sprintf("the server has the log up to entry %d, and the leader up to entry %d", p.progress.Match, l.log.last.index)
		if p.install.needsSnapshot {
			text += ", its FSM has no usable state"
		}
		if p.failureLogs.replication.Lasts() {
			text += fmt.Sprintf(", and replication to it fails: %v", p.failureLogs.last.err)
		}
		return text
	case p.announcedCallBack && !p.calledBack:
		return fmt.Sprintf("the server can't reach this leader, whose address is %s", l.localAddr)
	default:
		return "another membership change is in progress"
	}
}

// callBack proves that this Staging server can reach the leader: it sends the leader a pre-vote
// request, as in an election. It sends nothing to a hashicorp/raft leader, which would only log a
// warning.
func (n *node) callBack() {
	s, _ := n.configs.latest().config.find(n.localID)
	if s.Suffrage != Staging || n.preVoter == nil || n.capabilitiesHeardIn != n.hardState.term || n.leader == (serverRef{}) {
		return
	}
	n.outbound.ask(n.locateLeader(n.leader), n.preVoteRequest(n.hardState.term), nil)
}

// preVoteRequest builds a pre-vote request for the given term.
func (n *node) preVoteRequest(term uint64) *RequestPreVoteRequest {
	return &RequestPreVoteRequest{
		RPCHeader: n.header, Cluster: n.recoveryGuard.candidateTag(), Blank: n.recoveryGuard.announcesBlank(), Term: term,
		LastLogIndex: n.log.last.index, LastLogTerm: n.log.last.term,
	}
}

// noteStagingPeerReachesLeader records that the sender of a pre-vote request can reach this leader,
// if the sender is a Staging peer. It reports whether the sender is one. The request then only
// serves as that proof, and must not be granted.
func (l *leadership) noteStagingPeerReachesLeader(from ServerID) bool {
	p := l.members.peer(from)
	if p == nil || p.server.Suffrage != Staging {
		return false
	}
	p.calledBack = true
	l.telemetry.callBackWorks(p)
	return true
}
