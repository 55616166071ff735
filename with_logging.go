package raft

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/logging"
	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/phrase"
)

// This file has the log lines, metrics and observations of the protocol's events.

// telemetry turns protocol events into log lines, metrics and observations, so that protocol code
// reports an event with one call. Only the main loop uses it, and its methods never block for long.
//
// Three kinds of metrics are emitted elsewhere:
//   - counts of API calls and commit times of entries, by a goroutine that the next step starts
//     (metrics.Calls);
//   - durations, batch sizes and saturation, by the code that does the measured work: the main
//     loop, RPC handlers and senders, the writer, the FSM runner, snapshots and the network
//     transport;
//   - periodic gauges, by the gauges type.
//
// Log values are always strings or numbers. A JSON logger would print a struct as a possibly empty
// object, an enum as a number, and a duration as nanoseconds.
type telemetry struct {
	env      *environment
	api      *Raft // the public handle, included in each Observation
	logger   hclog.Logger
	notifier *notifier
	legacy   bool // also emit per-peer metrics with the server ID in their name

	leaderTerm  uint64    // the term of the latest leader that this server has known
	leaderSince time.Time // since when it has known the current leader; zero without one

	// snapshotLogger takes the lines about this server's own snapshots and compactions. It never
	// blocks (snapshotter.go).
	snapshotLogger hclog.Logger

	// These fields rate-limit log lines about writes to the stores.
	failedWrites, slowWrites, hungWrite logging.Failures

	// failedReads rate-limits log lines about failed reads of committed entries.
	failedReads logging.Failures

	hungFSM, failedRestores         logging.Failures
	failedSnapshots, failedReceipts logging.Failures

	// elections rate-limits log lines about elections without a winner.
	elections logging.Failures

	votes       map[ServerID]*logging.Failures
	lateAnswers logging.Failures

	// quorumLostIn is the last term in which this leader could not reach a majority.
	quorumLostIn uint64
}

// peerFailureLogs rate-limits the leader's log lines about failures with one peer.
type peerFailureLogs struct {
	heartbeats, replication logging.Failures

	// callBack rate-limits the warning that a Staging peer cannot reach the leader.
	callBack logging.Failures

	brokenPipeline logging.Failures
	pipelining     bool // the peer is receiving entries through a pipeline

	last failure // the most recent failure of any kind
}

// unlessFailing returns a null logger while any of the given failures persists, and the node's
// logger otherwise. This keeps each retry of a failing operation from logging the same details
// again.
func (t *telemetry) unlessFailing(failureLogs ...*logging.Failures) hclog.Logger {
	for _, failures := range failureLogs {
		if failures.Lasts() {
			return hclog.NewNullLogger()
		}
	}
	return t.logger
}

// observe sends an Observation to the registered observers.
func (t *telemetry) observe(data any) {
	t.notifier.Observe(Observation{Raft: t.api, Data: data})
}

// observeVoteRequest passes a request to the observers if it asks for a vote or a pre-vote.
func (t *telemetry) observeVoteRequest(request any) {
	switch req := request.(type) {
	case *RequestVoteRequest:
		t.observe(*req)
	case *RequestPreVoteRequest:
		t.observe(*req)
	}
}

// stateChanged logs that the node has entered the role s, and counts that in a metric. Observers
// are notified only if the role differs from the old one.
func (t *telemetry) stateChanged(old, s RaftState, term uint64, leader serverRef) {
	if s != Candidate {
		t.elections.Over(t.env.now, t.logger.Info, "the election is over")
		clear(t.votes)
	}
	switch s {
	case Follower:
		t.logger.Info("entering follower state", "follower", t.api.String(), "leader-address", leader.addr, "leader-id", leader.id)
		metrics.IncrCounter([]string{"raft", "state", "follower"}, 1)
	case Candidate:
		t.unlessFailing(&t.elections).Info("entering candidate state", "node", t.api.String(), "term", term)
		metrics.IncrCounter([]string{"raft", "state", "candidate"}, 1)
	case Leader:
		t.logger.Info("entering leader state", "leader", t.api.String())
		metrics.IncrCounter([]string{"raft", "state", "leader"}, 1)
	}
	if old != s {
		t.observe(s)
	}
}

// leaderChanged notifies observers that c is the new leader or, if c is zero, that the leader is
// lost. Only a new leader is logged here. The cause of a loss (a heartbeat timeout, a new term or a
// lost quorum) has already been logged.
func (t *telemetry) leaderChanged(c serverRef, term uint64, reason string) {
	if t.hasLeaderLasted() { // later answers must not continue the run of an earlier fault
		t.lateAnswers.Over(t.env.now, func(string, ...any) {}, "")
	}
	t.leaderSince = time.Time{}
	if c != (serverRef{}) {
		t.leaderSince = t.env.now
		t.logger.Info("new leader", "leader-id", c.id, "leader-address", c.addr, "term", term, "reason", reason)
		if term != t.leaderTerm { // a leader that is back in the same term is not new
			t.leaderTerm = term
			t.env.totals.LeaderChanges.Incr()
		}
	}
	t.observe(LeaderObservation{Leader: c.addr, LeaderAddr: c.addr, LeaderID: c.id})
}

func (t *telemetry) heartbeatTimeout(leader serverRef) {
	t.logger.Warn("heartbeat timeout reached, starting election", "last-leader-addr", leader.addr, "last-leader-id", leader.id)
	metrics.IncrCounter([]string{"raft", "transition", "heartbeat_timeout"}, 1)
}

func (t *telemetry) electionTimeout() {
	t.elections.Failed(t.env.now, t.logger.Warn, "Election timeout reached, restarting election")
}

// voteFailed logs a vote or pre-vote RPC that failed. It ignores a plain rejection, for which err
// is nil.
func (t *telemetry) voteFailed(from ServerID, term uint64, err error) {
	if err == nil {
		return
	}
	if t.votes[from] == nil {
		t.votes[from] = new(logging.Failures)
	}
	t.votes[from].Failed(t.env.now, t.logger.Error, "failed to make requestVote RPC", "target", from, "error", err, "term", term)
}

func (t *telemetry) preVoteWon(term uint64, c *campaign) {
	t.logger.Info("pre-vote successful, starting election", "term", term,
		"tally", len(c.granted), "refused", c.refusals, "votesNeeded", c.needed)
}

func (t *telemetry) preVoteLost(term uint64, c *campaign) {
	t.unlessFailing(&t.elections).Info("pre-vote campaign failed, waiting for election timeout", "term", term,
		"tally", len(c.granted), "refused", c.refusals, "votesNeeded", c.needed)
}

func (t *telemetry) electionWon(term uint64, tally int) {
	t.logger.Info("election won", "term", term, "tally", tally)
}

func (t *telemetry) voteRefused(kind string, q voteRequest, reason string, leader serverRef, last entryID) {
	t.logger.Warn("rejecting "+kind+" request since "+reason, "from", q.from.addr, "candidate", q.from.addr,
		"candidate-id", q.from.id, "term", q.term, "leader", leader.addr, "leader-id", leader.id,
		"last-term", last.term, "last-candidate-term", q.last.term,
		"last-index", last.index, "last-candidate-index", q.last.index)
}

// newerTerm logs that a peer's answer has deposed this leader. The level is Error, or Info if the
// leader expects to be deposed because it has started a leadership transfer.
func (t *telemetry) newerTerm(term uint64, isExpected bool) {
	if isExpected {
		t.logger.Info("peer has newer term, stopping replication", "newer-term", term)
		return
	}
	t.logger.Error("peer has newer term, stopping replication", "newer-term", term)
}

func (t *telemetry) timeoutNowIgnored(from serverRef) {
	t.logger.Warn("ignoring TimeoutNow, it is for a voter from its leader", "from-id", from.id, "from", from.addr,
		"hint", "a server starts an election on request only if it is a voter that may campaign, and the request comes from its leader")
}

// badRequest logs and counts a malformed request, which no correct server sends.
func (t *telemetry) badRequest(kind string, from serverRef, err error) {
	t.logger.Error("refused a bad request", "request", kind, "from-id", from.id, "from", from.addr, "error", err)
	metrics.IncrCounter([]string{"raft", "rpc", "refused"}, 1)
}

func (t *telemetry) contradicted(from serverRef, req *AppendEntriesRequest, snap entryID, commit uint64) {
	t.logger.Error("the leader's log contradicts entries that are committed here: the histories have been forked, "+
		"by a Restore whose leader died early or by RecoverCluster; taking the leader's state from its next snapshot"+
		", unless they may be the last copy of committed commands",
		"leader-id", from.id, "term", req.Term, "previous", entryID{req.PrevLogEntry, req.PrevLogTerm}.String(),
		"snapshot", snap.String(), "commit", commit,
		"hint", "if no committed command would be lost, this server adopts the leader's state; otherwise it reports a dispute instead")
	metrics.IncrCounter([]string{"raft", "rpc", "contradicted"}, 1)
}

func (t *telemetry) mismatch(req *AppendEntriesRequest, log *raftLog) {
	if ours, ok := log.term(req.PrevLogEntry); ok {
		t.logger.Warn("previous log term mis-match", "previous-index", req.PrevLogEntry, "ours", ours, "remote", req.PrevLogTerm)
		return
	}
	t.logger.Warn("failed to get previous log", "previous-index", req.PrevLogEntry, "last-index", log.last.index, "error", ErrLogNotFound)
}

func (t *telemetry) truncated(from, to uint64) {
	t.logger.Warn("clearing log suffix", "from", from, "to", to)
}

func (t *telemetry) configuration(index uint64, c Configuration) {
	t.unlessFailing(&t.failedRestores).Debug("configuration in force", "index", index, "servers", fmt.Sprintf("%+v", c.Servers))
}

func (t *telemetry) peerAdded(s Server) {
	t.logger.Info("added peer, starting replication", "peer", s.ID)
	t.observe(PeerObservation{Peer: s})
}

func (t *telemetry) peerRemoved(s Server, last uint64) {
	t.logger.Info("removed peer, stopping replication", "peer", s.ID, "last-index", last)
	t.observe(PeerObservation{Peer: s, Removed: true})
}

func (t *telemetry) peers(count int) { metrics.SetGauge(metricPeers, float32(count)) }

func (t *telemetry) removed(shutdown bool) {
	if shutdown {
		t.logger.Info("removed ourself, shutting down")
	} else {
		t.logger.Info("removed ourself, transitioning to follower")
	}
}

// These metrics are emitted for every entry or batch, so their names are allocated only once.
var (
	metricPeers           = []string{"raft", "peers"}
	metricCommitNumLogs   = []string{"raft", "commitNumLogs"}
	metricDispatchNumLogs = []string{"raft", "leader", "dispatchNumLogs"}
	metricDispatchLog     = []string{"raft", "leader", "dispatchLog"}
	metricStoreLogs       = []string{"raft", "rpc", "appendEntries", "storeLogs"}
	metricAppendEntries   = []string{"raft", "rpc", "appendEntries"}
	metricHeartbeat       = []string{"raft", "rpc", "processHeartbeat"}
	metricFSMApply        = []string{"raft", "fsm", "apply"}
	metricApplyBatch      = []string{"raft", "fsm", "applyBatch"}
	metricApplyBatchNum   = []string{"raft", "fsm", "applyBatchNum"}
)

// dispatched emits the metric for how many entries the leader has appended in one batch.
func (t *telemetry) dispatched(count int) {
	metrics.SetGauge(metricDispatchNumLogs, float32(count))
}

// written emits the metric for how long a batch of entries took to reach the disk.
func (t *telemetry) written(leader bool, start time.Time, entries int) {
	switch {
	case entries == 0:
	case leader:
		metrics.MeasureSince(metricDispatchLog, start)
	default:
		metrics.MeasureSince(metricStoreLogs, start)
	}
}

func (t *telemetry) commitBatch(count uint64) {
	metrics.SetGauge(metricCommitNumLogs, float32(count))
}

// peerMetrics holds the names and labels of the replication metrics for one peer. It is immutable.
type peerMetrics struct {
	rpc, logs, heartbeat, install peerMetric
}

type peerMetric struct {
	// legacy is the metric's old name, which includes the peer's ID; nil with NoLegacyTelemetry.
	name, legacy []string

	labels []metrics.Label
}

func peerLabels(id ServerID) []metrics.Label {
	return []metrics.Label{{Name: "peer_id", Value: string(id)}}
}

// peerMetrics returns the metric names and labels for a peer. All Raft groups on a host share them.
func (t *telemetry) peerMetrics(id ServerID) *peerMetrics {
	c := t.env.conf().Coordinator
	if c == nil || t.legacy {
		return t.newPeerMetrics(id)
	}
	shared, _ := c.peerMetrics.LoadOrStore(id, t.newPeerMetrics(id))
	return shared.(*peerMetrics)
}

func (t *telemetry) newPeerMetrics(id ServerID) *peerMetrics {
	labels := peerLabels(id)
	metric := func(name ...string) peerMetric {
		m := peerMetric{name: append([]string{"raft", "replication"}, name...), labels: labels}
		if t.legacy {
			m.legacy = append(slices.Clone(m.name), string(id))
		}
		return m
	}
	return &peerMetrics{metric("appendEntries", "rpc"), metric("appendEntries", "logs"), metric("heartbeat"), metric("installSnapshot")}
}

func (m peerMetric) since(start time.Time) {
	metrics.MeasureSinceWithLabels(m.name, start, m.labels)
	if m.legacy != nil {
		metrics.MeasureSince(m.legacy, start)
	}
}

func (m peerMetric) add(n int) {
	metrics.IncrCounterWithLabels(m.name, float32(n), m.labels)
	if m.legacy != nil {
		metrics.IncrCounter(m.legacy, float32(n))
	}
}

func (t *telemetry) refused(p *peer, q *replicatorRequest, resp *AppendEntriesResponse) {
	t.logger.Warn("appendEntries rejected, sending older logs", "peer", p.server.ID, "next", p.progress.Next,
		"previous", q.req.PrevLogEntry, "last-of-peer", resp.LastLog)
}

// replicatorBroken logs a failed AppendEntries, unless heartbeats to the peer are already failing.
// It logs no error if the peer closes a working pipeline (see replicatorClosed), because healthy
// servers close connections too, for example to use new certificates. If the peer is really down,
// the next RPC fails and is logged.
func (t *telemetry) replicatorBroken(p *peer, err error) {
	hungUp := p.failureLogs.pipelining && !dial.IsTimeout(err) && !errors.Is(err, ErrOldVersion)
	if !p.contact.isSilent && !hungUp {
		p.failureLogs.last = failure{err, t.env.now}
		p.failureLogs.replication.Failed(t.env.now, levelOfFailure(t.logger, p, err), "failed to appendEntries to", "peer", p.server.ID, "error", err)
	}
}

// levelOfFailure returns the function that logs a failed request to a peer. A joining server refuses
// the first ones, which arrive before the answer that admits it. A voter that does has lost its disk.
func levelOfFailure(logger hclog.Logger, p *peer, err error) func(string, ...any) {
	if p.server.Suffrage != Voter && classifyRefusal(err) == isNotAdmitted {
		return logger.Info
	}
	return logger.Error
}

// replicating logs that replication to a peer has recovered, or has switched to a pipeline.
func (t *telemetry) replicating(p *peer, piped bool) {
	logs := &p.failureLogs
	// Check first, because building the arguments of Over would allocate for every response.
	if logs.replication.Lasts() {
		logs.replication.Over(t.env.now, t.logger.Info, "replicating again", "peer", p.server.ID)
	}
	if logs.pipelining || !piped {
		return
	}
	logs.pipelining = true
	if !logs.brokenPipeline.HasLogged() {
		t.logger.Info("pipelining replication", "peer", p.server.ID)
	}
	logs.brokenPipeline.Over(t.env.now, t.logger.Info, "pipelining replication", "peer", p.server.ID)
}

// replicatorClosed logs the end of a replication session that had a working pipeline.
func (t *telemetry) replicatorClosed(p *peer) {
	if p.failureLogs.pipelining {
		p.failureLogs.pipelining = false
		p.failureLogs.brokenPipeline.Failed(t.env.now, t.logger.Info, "aborting pipeline replication", "peer", p.server.ID)
	}
}

// heartbeatFailed logs a failed heartbeat, with the delay until the next attempt, and notifies
// observers.
func (t *telemetry) heartbeatFailed(p *peer, err error) {
	p.failureLogs.last = failure{err, t.env.now}
	p.failureLogs.heartbeats.Failed(t.env.now, levelOfFailure(t.logger, p, err), "failed to heartbeat to", "peer", p.server.Address,
		"peer-id", p.server.ID, "backoff time", p.contact.pausedUntil.Sub(t.env.now).String(), "error", err)
	t.observe(FailedHeartbeatObservation{PeerID: p.server.ID, LastContact: p.contact.at})
}

func (t *telemetry) heartbeatResumed(p *peer) {
	p.failureLogs.heartbeats.Over(t.env.now, t.logger.Info, "heartbeats are answered again", "peer", p.server.Address, "peer-id", p.server.ID)
	t.observe(ResumedHeartbeatObservation{PeerID: p.server.ID})
}

// contact emits the metric for how long a voter has been silent. The leader calls it at each quorum
// check. It also logs a warning if the silence has lasted between one and three lease timeouts. A
// longer silence is logged as failed heartbeats.
func (t *telemetry) contact(p *peer, silence, lease time.Duration) {
	metrics.AddSample([]string{"raft", "leader", "lastContact"}, float32(silence/time.Millisecond))
	if lease < silence && silence <= 3*lease {
		t.logger.Warn("failed to contact", "server-id", p.server.ID, "time", silence.String())
	}
}

func (t *telemetry) secondSilent(s Server) {
	t.logger.Warn("the second voter has never answered, and nothing is committed without it: start it, or take it back by RemoveServer",
		"server-id", s.ID, "address", s.Address)
}

func (t *telemetry) voterLostLog(p *peer, had, last uint64) {
	t.logger.Error("a voter has lost entries that it had acknowledged: it has no vote until it has caught up, unless too few others answer or enough others confirm this leader",
		"server-id", p.server.ID, "address", p.server.Address, "acknowledged", had, "last-index", last,
		"hint", "the leader brings the server up to date; keep the other voters running until then, because it would elect one that lacks entries")
}

func (t *telemetry) callBackFailed(p *peer) {
	p.failureLogs.callBack.Failed(t.env.now, t.logger.Warn, "a server that is to get a vote follows, but can't reach this leader at its address",
		"server-id", p.server.ID, "leader-address", t.env.localAddr,
		"hint", "the server receives entries but is not promoted to voter until it can connect to the leader's address; "+
			"check firewalls and the advertised address")
}

func (t *telemetry) callBackWorks(p *peer) {
	p.failureLogs.callBack.Over(t.env.now, t.logger.Info, "the server reaches this leader", "server-id", p.server.ID)
}

func (t *telemetry) quorumLost(term uint64) {
	t.quorumLostIn = term
	t.logger.Warn("failed to contact quorum of nodes, stepping down")
	metrics.IncrCounter([]string{"raft", "transition", "leader_lease_timeout"}, 1)
}

// lateHeartbeat warns of a heartbeat response so slow that the leader had already stepped down for
// lack of a quorum.
func (t *telemetry) lateHeartbeat(e heartbeatAnsweredEvent) {
	if e.err == nil && e.mailbox.leaderTerm.term == t.quorumLostIn && e.heartbeat.took >= t.env.conf().LeaderLeaseTimeout {
		t.answeredLate(e.heartbeat.to.ID, e.heartbeat.took)
	}
}

// voteAnswered warns if a vote or pre-vote response took HeartbeatTimeout or longer. With such
// delays, voters time out before they hear from the election's winner.
func (t *telemetry) voteAnswered(from ServerID, took time.Duration) {
	if took >= t.env.conf().HeartbeatTimeout {
		t.answeredLate(from, took)
	}
}

// answeredLate warns that a response was too slow for the configured timeouts. If all responses are
// that slow, every leader soon loses its leadership, even though every server is up and reachable.
func (t *telemetry) answeredLate(from ServerID, took time.Duration) {
	c := t.env.conf()
	t.lateAnswers.Failed(t.env.now, t.logger.Warn, "answers of other servers come too late for a leader to last",
		"peer", from, "took", took.Round(time.Millisecond).String(), "LeaderLeaseTimeout", c.LeaderLeaseTimeout.String(),
		"HeartbeatTimeout", c.HeartbeatTimeout.String(), "ElectionTimeout", c.ElectionTimeout.String(),
		"hint", "round trips are too slow for the timeouts; on all servers, set the three timeouts to more than twice the round-trip time")
}

// lastingTimeouts is for how many heartbeat timeouts a leader must last to show that the timeouts
// suit the network. A follower needs up to two to notice that its leader has stepped down.
const lastingTimeouts = 10

func (t *telemetry) hasLeaderLasted() bool {
	return !t.leaderSince.IsZero() && t.env.now.Sub(t.leaderSince)/lastingTimeouts >= t.env.conf().HeartbeatTimeout
}

// slowNetwork returns the cause of that condition, or nil. If a leader lasts, the late answers came
// from a passing fault: a request that waits out a cut is answered late, too.
func (t *telemetry) slowNetwork() error {
	if t.hasLeaderLasted() {
		return nil
	}
	return t.lateAnswers.Recurring(t.env.now)
}

func (t *telemetry) storeFailed(err error) {
	t.failedWrites.Failed(t.env.now, t.logger.Error, "failed to append to logs, so this server neither votes nor accepts entries until a retry succeeds", "error", err)
	metrics.IncrCounter([]string{"raft", "store", "failed"}, 1)
}

func (t *telemetry) storeRecovered() {
	t.failedWrites.Over(t.env.now, t.logger.Info, "the log store works again")
}

func (t *telemetry) unreadable(err error) {
	t.failedReads.Failed(t.env.now, t.logger.Error, "failed to get log, so no later entry is applied until a retry succeeds", "error", err)
	metrics.IncrCounter([]string{"raft", "store", "unreadable"}, 1)
}

func (t *telemetry) readable() {
	t.failedReads.Over(t.env.now, t.logger.Info, "the log store can be read again")
}

// storeHung logs and counts a write to the stores that has not returned. It is called at every
// periodic check.
func (t *telemetry) storeHung(age time.Duration, isLeader, stepsDown bool) {
	if !t.hungWrite.Lasts() {
		metrics.IncrCounter([]string{"raft", "store", "hung"}, 1)
	}
	if isLeader && !stepsDown {
		t.hungWrite.Failed(t.env.now, t.logger.Error, "a write to the stores hangs, and no other server can take over", "age", age.String())
		return
	}
	t.hungWrite.Failed(t.env.now, t.logger.Error, "a write to the stores hangs, this node does not lead meanwhile", "age", age.String())
	if stepsDown {
		t.logger.Error("a write to the stores hangs, stepping down", "age", age.String())
	}
}

// leavesDisk logs that the leader is transferring leadership because its own disk has stalled while
// the followers can still write.
func (t *telemetry) leavesDisk(age time.Duration, to Server) {
	t.logger.Warn("a write to the stores has stalled, and the other voters can write: handing the leadership over", "age", age.String(), "to", to.ID)
	metrics.IncrCounter([]string{"raft", "transition", "store_stalled"}, 1)
}

func (t *telemetry) yields(to Server) {
	t.logger.Info("this server avoids leadership and another one does not, handing over", "to", to.ID)
}

// storeTook is called with the duration of each successful write. It logs when writes become slow,
// and when they are fast again.
func (t *telemetry) storeTook(took, slow time.Duration) {
	switch {
	case t.hungWrite.Lasts():
		t.hungWrite.Over(t.env.now, t.logger.Info, "the write to the stores has ended", "took", took.String())
	case took >= slow:
		t.slowWrites.Failed(t.env.now, t.logger.Warn, "writes to the stores are slow, and so are commits and elections: check the disk's load and health", "took", took.String())
	default:
		t.slowWrites.Over(t.env.now, t.logger.Info, "writes to the stores are fast again")
	}
}

// fsmHangs logs an FSM call that has not returned. It is called at every periodic check.
func (t *telemetry) fsmHangs(applied uint64, age time.Duration) {
	t.hungFSM.Failed(t.env.now, t.logger.Error, "the FSM hangs, nothing is applied meanwhile", "applied", applied, "age", age.String())
}

func (t *telemetry) fsmGoesOn() { t.hungFSM.Over(t.env.now, t.logger.Info, "the FSM goes on") }

func (t *telemetry) stopped(err error) { t.logger.Error("raft stops", "error", err) }

func (t *telemetry) compacting(from, to uint64) {
	t.snapshotLogger.Info("compacting logs", "from", from+1, "to", to)
}

func (t *telemetry) compactionFailed(err error) {
	t.snapshotLogger.Error("log compaction failed, will try again after the next snapshot", "error", err)
}

func (t *telemetry) snapshotComplete(index uint64) {
	t.failedSnapshots.Over(t.env.now, t.snapshotLogger.Info, "snapshots can be taken again")
	t.snapshotLogger.Info("snapshot complete up to", "index", index)
}

// snapshotLasts warns that taking a snapshot may have hung. It is called at every periodic check.
func (t *telemetry) snapshotLasts(age time.Duration) {
	t.snapshotLogger.Warn("a snapshot is still being taken, and the log is not compacted meanwhile: does Persist hang?", "age", age.Round(time.Second).String())
}

func (t *telemetry) snapshotFailed(err error) {
	if err != ErrNothingNewToSnapshot {
		t.env.totals.FailedSnapshots.Incr()
		t.failedSnapshots.Failed(t.env.now, t.snapshotLogger.Error, "failed to take snapshot", "error", err)
	}
}

func (t *telemetry) snapshotNotWanted(id, base entryID, applied uint64) {
	t.logger.Info("ignoring a snapshot that is not newer than this server's state", "snapshot", id.String(),
		"base", base.String(), "applied", applied)
}

func (t *telemetry) snapshotNotReceived(id entryID, err error) {
	t.failedReceipts.Failed(t.env.now, t.logger.Error, "failed to copy snapshot", "snapshot", id.String(), "error", err)
}

// received logs that a snapshot from the leader has been stored.
func (t *telemetry) received(in *incomingSnapshot, snapshot string) {
	t.failedReceipts.Over(t.env.now, t.logger.Info, "snapshots can be received again")
	in.logger.Info("copied to local snapshot", "bytes", in.req.Size, "id", snapshot, "index", in.id.index)
}

// withoutRestoreCause cuts the cause off a follower's failure to restore a snapshot. hashicorp/raft
// sends its FSM's error there, which may quote the snapshot.
func withoutRestoreCause(err error) error {
	if head := phrase.UpToRestoreCause(err.Error()); head != "" {
		return errors.New(head + phrase.RedactionNotice)
	}
	return err
}

// installFailed logs a failure to send a snapshot, unless heartbeats to the peer already fail.
func (t *telemetry) installFailed(p *peer, err error) {
	if !p.contact.isSilent {
		p.failureLogs.last = failure{withoutRestoreCause(err), t.env.now}
		if p.failureLogs.replication.Failed(t.env.now, t.logger.Error, "failed to send snapshot to", "peer", p.server.ID, "error", err) {
			t.logger.Error("failed to install snapshot", "peer", p.server.ID, "error", err) // hashicorp/raft logs both
		}
	}
}

func (t *telemetry) fsmRestored() {
	t.failedRestores.Over(t.env.now, t.logger.Info, "the FSM has restored a snapshot, entries are applied again")
}

func (t *telemetry) restoreFailed(id entryID, err error) {
	t.failedRestores.Failed(t.env.now, t.logger.Error, "failed to restore snapshot, nothing more is applied until one is restored",
		"snapshot", id.String(), "error", err)
	metrics.IncrCounter([]string{"raft", "fsm", "restoreFailed"}, 1)
}

func (t *telemetry) userRestored(index uint64, start time.Time) {
	t.logger.Info("restored user snapshot", "index", index)
	metrics.MeasureSince([]string{"raft", "restoreUserSnapshot"}, start)
}
