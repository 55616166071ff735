package raft

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/handoff"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/progress"
)

// This file emits the metrics that belong to no single event of the protocol; with_logging.go has
// the others.

// --- Gauges and the periodic check
//
// This section records a server's status every ten seconds: as gauges for the metrics sink, and as
// Samples.

// gaugeInterval is how often gauges are emitted.
const gaugeInterval = 10 * time.Second

// gauges schedules the periodic emission of gauges. Monitoring systems keep showing a gauge's last
// value. A gauge that no longer applies is therefore set to a harmless final value, so that, for
// example, a removed server does not appear to lag forever.
type gauges struct {
	env       *environment
	dueAt     time.Time // when the next emission is due
	wasLeader bool      // this server was the leader, and its log age gauge has not been reset yet
}

// gaugeWorkers ensures that at most two goroutines emit gauges. One emits the values in the
// published status. The other emits the age of the oldest log entry, which requires reading the log
// store. Because the two are separate, a hung store cannot block the gauge that reports the hang.
type gaugeWorkers struct {
	// statusGaugesMu is held while the goroutine for the status runs, and guards the next two
	// fields.
	statusGaugesMu sync.Mutex
	peers          []ServerID        // the peers whose replication gauges were last emitted
	everRaised     health.Conditions // the health problems that the server has ever had

	isEmittingLogAge atomic.Bool // the goroutine for the log's age runs
}

// emitIfDue starts the emission of the gauges if that is due, and reports whether it was due.
func (g *gauges) emitIfDue() bool {
	env := g.env
	if env.now.Before(g.dueAt) {
		return false
	}
	// The Raft groups of one host emit no gauges, since they would overwrite each other's values.
	// Their timer still runs for the caller's periodic work.
	if env.group != nil {
		g.dueAt = env.now.Add(env.randomDuration(3 * gaugeInterval))
		return true
	}
	g.dueAt = env.now.Add(gaugeInterval)
	// The lock and the flag are held while the respective goroutine runs, so a blocked sink or
	// store skips an emission.
	if env.gaugeWorkers.statusGaugesMu.TryLock() {
		env.spawn(env.emitGauges)
	}
	// A former leader emits the age of its log once more, as 0.
	if leads := env.status().state == Leader; (leads || g.wasLeader) && env.gaugeWorkers.isEmittingLogAge.CompareAndSwap(false, true) {
		g.wasLeader = leads
		env.spawn(env.emitLogAge)
	}
	return true
}

// emitFinal emits the final gauge values for a stopped server, whose process may keep running. A
// node that is one of a host's many Raft groups emits none.
func (g *gauges) emitFinal() {
	if g.env.group != nil {
		return
	}
	g.env.spawn(func() {
		// This waits for any emission that is running; emitGauges releases the lock.
		g.env.gaugeWorkers.statusGaugesMu.Lock()
		g.env.emitGauges()
	})
	// A former leader also resets the gauge for the age of its log.
	if g.wasLeader {
		g.env.spawn(g.env.emitLogAge)
	}
}

// emitGauges emits the progress of the log, the disk and the FSM and, on the leader, of each
// follower. The caller must lock statusGaugesMu; emitGauges unlocks it. It also adds the status to
// the history that Raft.Samples returns.
func (s *shared) emitGauges() {
	defer s.gaugeWorkers.statusGaugesMu.Unlock()
	// With 0, the status does not wait for the TLS certificate to be reread.
	st := s.statusWithin(0)
	s.samples.add(&st, time.Now())
	for _, g := range s.gaugeWorkers.values(st) {
		metrics.SetGaugeWithLabels(g.name, g.value, g.labels)
	}
}

var (
	metricLastContact = []string{"raft", "replication", "lastContact"}
	metricBehind      = []string{"raft", "replication", "behind"}
)

// gauge is one value for the metrics sink, with its name and labels.
type gauge struct {
	name   []string
	value  float32
	labels []metrics.Label
}

// values returns the gauges to emit for a server with the given status. It remembers the conditions
// and peers that it has covered, so that their gauges return to 0 once they no longer apply.
func (w *gaugeWorkers) values(st Status) []gauge {
	if st.Role == RoleStopped {
		st.DurableIndex, st.WriteAge, st.WriteTime = st.LastIndex, Duration{}, Duration{}
	}
	all := []gauge{
		// Emitted in every role, so that a former leader's count does not go stale.
		{metricPeers, float32(len(st.Members)), nil},
		{[]string{"raft", "commitIndex"}, float32(st.CommitIndex), nil},
		{[]string{"raft", "appliedIndex"}, float32(st.AppliedIndex), nil},
		{[]string{"raft", "store", "behind"}, float32(progress.Count(st.DurableIndex, st.SnapshotIndex, st.LastIndex)), nil},
		{[]string{"raft", "store", "writeAge"}, float32(st.WriteAge.Milliseconds()), nil},
		{[]string{"raft", "store", "writeTime"}, float32(st.WriteTime.Seconds() * 1000), nil},
		{[]string{"raft", "disputedIndex"}, float32(st.DisputedIndex), nil},
	}
	alarm := func(on bool) float32 {
		if on && st.Role != RoleStopped {
			return 1
		}
		return 0
	}
	// A health problem gets a gauge once the server has had it. Preferences only rank the servers
	// that could lead, and are no problems.
	for c := range (health.All &^ health.Preferences).Each() {
		has := slices.ContainsFunc(st.Problems, func(p Problem) bool { return p.Server == st.ID && p.Condition == c.String() })
		if has || w.everRaised.Has(c) {
			w.everRaised |= c
			all = append(all, gauge{[]string{"raft", "condition"}, alarm(has), []metrics.Label{{Name: "condition", Value: c.String()}}})
		}
	}
	if c := st.Comparison; c != nil {
		all = append(all,
			gauge{[]string{"raft", "fsm", "diverged"}, alarm(st.Diverged), nil},
			gauge{[]string{"raft", "fsm", "statesDiffer"}, alarm(len(c.Equal) > 1), nil},
			gauge{[]string{"raft", "fsm", "notCompared"}, float32(len(c.Missing)), nil})
	}
	if s := st.Space; s != nil {
		all = append(all,
			gauge{[]string{"raft", "store", "spaceFree"}, float32(s.Free), nil},
			gauge{[]string{"raft", "store", "spaceNeeded"}, float32(s.Needed), nil},
			gauge{[]string{"raft", "store", "spaceLow"}, alarm(s.Low), nil},
			gauge{[]string{"raft", "store", "spaceFull"}, alarm(s.Full), nil})
	}
	replication := func(name []string, of ServerID, value float32) {
		all = append(all, gauge{name, value, peerLabels(of)})
	}
	previousPeers := w.peers
	w.peers = nil
	for _, m := range st.Members {
		r := m.Replication
		if r == nil {
			continue
		}
		w.peers = append(w.peers, m.ID)
		replication(metricLastContact, m.ID, float32(r.LastContact.Milliseconds()))
		if r.Match > 0 || r.Behind > 0 { // otherwise the lag is unknown
			replication(metricBehind, m.ID, float32(r.Behind))
		}
	}
	for _, id := range previousPeers {
		if !slices.Contains(w.peers, id) {
			replication(metricLastContact, id, 0)
			replication(metricBehind, id, 0)
		}
	}
	return all
}

// emitLogAge emits the age of the leader's oldest log entry, or 0 if this server is no longer the
// leader. The caller must set isEmittingLogAge; emitLogAge clears it.
func (s *shared) emitLogAge() {
	defer s.gaugeWorkers.isEmittingLogAge.Store(false)
	age := float32(0)
	if s.status().state == Leader && metrics.Installed() { // FirstIndex may be expensive
		s.serviceCalls.Do(handoff.CallRead, func() { age = s.oldestLogAge() })
	}
	metrics.SetGauge([]string{"raft", "leader", "oldestLogAge"}, age)
}

// oldestLogAge returns the age of the LogStore's first entry in milliseconds, or 0 if the age is
// not known.
func (s *shared) oldestLogAge() float32 {
	first, err := s.logs.FirstIndex()
	if err != nil || first == 0 {
		return 0
	}
	var e Log
	if s.logs.GetLog(first, &e) != nil || e.AppendedAt.IsZero() {
		return 0
	}
	return float32(time.Since(e.AppendedAt).Milliseconds())
}

// Sample records a server's state at one moment; see [Raft.Samples].
type Sample struct {
	At time.Time

	// CommitIndex is the index of the last committed entry. It grows by one per write, plus a few
	// internal entries.
	CommitIndex uint64

	WriteTime time.Duration // the smoothed duration of recent writes to this server's disk
	Leader    LeaderInfo    // the leader known to this server
}

// Samples returns this server's history over the last hour, oldest first, so that an operator can
// see when a slowdown began. There is one sample every ten seconds, or fewer if the metrics sink
// was blocked.
func (r *Raft) Samples() []Sample {
	if r.shared == nil {
		return nil
	}
	r.samples.mu.Lock()
	defer r.samples.mu.Unlock()
	return slices.Clone(r.samples.all)
}

// maxSamples is how many samples of a server's state are kept: one hour's worth.
const maxSamples = int(time.Hour / gaugeInterval)

// samples holds this server's most recent samples. It is safe for concurrent use.
type samples struct {
	mu  sync.Mutex
	all []Sample
}

// add appends a sample of the status, and drops the oldest sample if there are maxSamples.
func (s *samples) add(st *Status, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.all) == maxSamples {
		s.all = slices.Delete(s.all, 0, 1)
	}
	s.all = append(s.all, Sample{At: now, CommitIndex: st.CommitIndex, WriteTime: st.WriteTime.Duration, Leader: st.Leader})
}

// checkPeriodically emits the gauges, examines this server's health, and frees cached memory, if
// that is due.
func (n *node) checkPeriodically() {
	if !n.gauges.emitIfDue() {
		return
	}
	n.checkConditions()
	// Some services bootstrap each server as a cluster of one, and then let one server add the
	// others. The added server is a leader too, and compares the two logs before it follows. That
	// comparison uses only entries in memory (R24). So a server keeps its caches while it could
	// still be added in that way.
	if !n.mergeState().isNewWithShortLog() {
		n.log.evictIfIdle()
		// These two need no test for idleness. A busy node simply allocates them again.
		n.proposals.copier.release()
		n.published.cachedCopy.Store(nil)
	}
}

// --- Counts of calls

// countCall counts one call. Any goroutine may call it, also on a zero Raft.
func (s *shared) countCall(call metrics.Call) {
	if s != nil {
		s.callCounts.Count(call)
	}
}

// flushCallCounts has the counts emitted. That may use half of the time for which Shutdown waits.
func (s *shared) flushCallCounts() {
	s.callCounts.Flush(func() metrics.Node {
		return metrics.Node{Go: s.workers.Go, IsStopping: s.isStopping, Patience: shutdownTimeout / 2}
	})
}

// --- Totals
//
// This section feeds the counters and histograms that the admin handlers serve.

// ownTotals returns the node's totals, or nil for a zero Raft.
func (s *shared) ownTotals() *metrics.Totals {
	if s == nil {
		return nil
	}
	return s.totals
}

// countOutcome counts a proposed command by the error that its caller gets. t may be nil.
func countOutcome(t *metrics.Totals, err error) {
	switch {
	case t == nil:
	case err == nil:
		t.Applied.Incr()
	case errors.Is(err, ErrNoEffect):
		t.Refused.Incr()
	default:
		t.Unknown.Incr()
	}
}

// observeCommit measures the commit of the futures' commands, once for all that were appended
// together.
func observeCommit(t *metrics.Totals, futures []*logFuture, now time.Time) {
	var appendedAt time.Time
	for _, f := range futures {
		if f.log.Type == LogCommand && f.log.AppendedAt != appendedAt {
			appendedAt = f.log.AppendedAt
			t.Commits.Observe(now.Sub(appendedAt))
		}
	}
}
