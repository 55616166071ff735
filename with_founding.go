package raft

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/clusterid"
	"github.com/hashicorp/raft/internal/logging"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/internal/private"
)

// This file implements JoinCluster: servers that know only a common list of addresses found a
// cluster, and a server without a log joins an existing one. Package clusterid makes the decisions.
//
// R31: A server that is started with JoinCluster and has no log takes part in nothing. It rejects
// votes, entries and snapshots and keeps its term, whatever its ID, because it may be a former
// voter that has lost its disk. It picks a random number that identifies its empty disk, and polls
// the servers on the list until one of two things happens.
//
// In the first case, the server becomes a founding member. The first server on the list founds the
// cluster when all have reported, in two consecutive rounds, that they have no log, with the same
// disk numbers and the same list. This proves that at some moment all servers had their present
// disks and no log, so none can have forgotten a vote or an entry. The founder persists the disk
// numbers and then the first configuration. All members report the numbers, and a server that finds
// its own number among them starts to take part.
//
// In the second case, a leader admits the server. Most of the listed servers that have a log must
// follow that leader, not counting the former members of its cluster. The leader checks that the
// server is at its address and empty, and demotes it if it was a voter. Once that configuration is
// committed, the leader responds with its index. From then on the server accepts entries. It votes
// and campaigns once its log contains that configuration: the log then has every entry that the
// server may have helped to commit before losing its disk. A recovery may replace that
// configuration; see caughtUpTo.
//
// A server with JoinAsNonvoter is never a founder, and does not count as the first on the list. If it
// is listed, it must still report that it has no log, because it may have the last copy of the data.
// The leader admits it as a non-voter, and never promotes it.

// foundingState tells any goroutine how far a server has come in founding or joining its cluster.
type foundingState struct {
	// admission says whether the server may take part; written only by the main loop.
	admission atomic.Pointer[admission]

	// awaited describes what a server without a log is waiting for; written only by the joiner.
	awaited atomic.Pointer[string]
}

// JoinCluster prepares a server's stores, before [NewRaft], so that the listed servers form a
// cluster automatically. servers must be the same on all of them, and must include the address of
// trans, unless conf has JoinAsNonvoter. Call JoinCluster at every start, and pass the same conf
// to NewRaft. A server that has a log needs the list only if its address has changed: it then asks
// the listed servers to record the new one. So never give a copy of a server the list of the original.
//
// NewRaft does not wait for the cluster. As soon as all servers have been up at the same time, they
// form a cluster. The leader admits a server that is added later or has lost its disk, and makes it
// a voter when it has caught up. Only a server with Config.JoinAsNonvoter gets no vote. If a server
// has a new ID but a former member's address, remove the former member first. A server that is
// waiting logs the reason.
//
// The transport must implement [WithForwarding], and stable must keep keys that hashicorp/raft does
// not use.
//
// An empty server joins once more than half of the listed servers with data name the same leader.
// If a former member or a server of another cluster prevents that, stop it, or take it off the list
// and restart. A server that needs over a second to answer may not be counted, so keep the list of
// a distant cluster free of old addresses. If a member was recovered by mistake, the empty server
// joins it instead of the former cluster. A removed server that was recovered while that cluster
// answered counts as any other cluster, so take it off the list.
//
// Don't call [Raft.AddVoter] for such a server on a sole voter. If that voter restarts before it
// has admitted the server, no leader is elected. If the new server has never had data, empty its
// stores then, and start it once without JoinCluster and without a bootstrap. Otherwise recover the
// cluster from the first server.
func JoinCluster(conf *Config, logs LogStore, stable StableStore, snaps SnapshotStore, trans Transport, servers []ServerAddress) error {
	if err := ValidateConfig(conf); err != nil {
		return err
	}
	if _, ok := trans.(WithForwarding); !ok {
		return errNoForwarding
	}
	if conf.JoinAsNonvoter {
		servers = append(slices.Clip(servers), trans.LocalAddr())
	}
	if !slices.Contains(servers, trans.LocalAddr()) {
		return fmt.Errorf("the list of servers, %q, lacks this server's address, %s: "+
			"all servers need the same list, with the addresses at which they reach each other", servers, trans.LocalAddr())
	}
	if !conf.isJoinListStored {
		conf.joinList = new(slices.Clone(servers))
	}
	stable, err := keysOf(stable).TranslateNotFound()
	if err != nil {
		return err
	}
	exists, err := HasExistingState(logs, stable, snaps)
	if err != nil {
		return fmt.Errorf("failed to check for existing state: %w", err)
	}
	a, err := loadAdmission(stable)
	if err != nil {
		return err
	}
	if exists && a == nil {
		return checkTermIsStored(stable)
	}
	next := admission{Number: rand.Uint64()}
	if a != nil {
		next = *a
	}
	next.Servers = nil
	for _, address := range servers {
		next.Servers = append(next.Servers, string(address))
	}
	slices.SortFunc(next.Servers, func(a, b string) int { return compareServers(conf.Group, a, b) })
	next.Servers = slices.Compact(next.Servers)
	if next.Since > 0 {
		if has, err := hasLog(logs, snaps); err != nil {
			return err
		} else if !has {
			// Ask to be admitted again: the server may have been moved or removed after its
			// admission.
			next.Since = 0
		}
	}
	if a != nil && slices.Equal(a.Servers, next.Servers) && a.Since == next.Since {
		return nil
	}
	return saveAdmission(stable, &next)
}

func init() {
	private.MarkJoinListAsStored = func(conf any) { conf.(*Config).isJoinListStored = true }
}

// checkTermIsStored fails for a server that has snapshots or entries but no term. It has lost its
// StableStore, and must not vote on the basis of the remaining data.
func checkTermIsStored(stable StableStore) error {
	term, err := keysOf(stable).Term()
	if err == nil && term == 0 {
		err = errors.New("this server has snapshots or entries but no term, so it has lost its StableStore and the record of its votes; " +
			"keep a copy of its files, which may be the only one of its data, then empty all of its stores, and the cluster will admit it again")
	}
	return err
}

var (
	// Package raftgroups matches the text of errNotAdmitted.
	errNotAdmitted = errors.New("this server has no state, and " + phrase.NotAdmitted)

	// A leader matches the text of errNoVote.
	errNoVote = errors.New("this server has lost its state, or never had any, and does not vote until it has caught up")
)

// caughtUpTo returns the index through which this server counts as having caught up, for the right
// to vote. The latest configuration shows that, and so does a committed snapshot, whose
// configuration has the index 1 after a recovery. A recovered log may even end before the
// admission. One of its new entries then suffices, since the disk that the server has lost took no
// part in that history.
func (n *node) caughtUpTo() uint64 {
	switch a := n.admission.Load(); {
	case a != nil && a.Term > 0 && n.log.last.term >= a.Term+recoveryTermJump:
		return a.Since
	case n.historyGuard.snapshotMayBeUncommitted:
		return n.configs.latest().index
	default:
		return max(n.configs.latest().index, n.log.snapshotEnd.index)
	}
}

// checkAdmitted returns an error for a request that this server must reject because it started
// without a log and has not yet been admitted or caught up. caughtUp is the result of caughtUpTo.
func checkAdmitted(a *admission, request any, caughtUp uint64) error {
	if a.MayVote(caughtUp) {
		return nil
	}
	switch m := request.(type) {
	case *AppendEntriesRequest, *InstallSnapshotRequest:
		if a.Since == 0 {
			return errNotAdmitted
		}
	case *RequestVoteRequest:
		return errNoVote
	case *RequestPreVoteRequest:
		// Refuse a real candidate, but allow the probe that a leader's AddServer sends, in which
		// the two terms are equal.
		if m.LastLogTerm != m.Term {
			return errNoVote
		}
	}
	return nil
}

// admittedEvent asks the main loop to persist a new record of whether this server may take part in
// the cluster.
type admittedEvent struct {
	admission *admission
	done      chan<- error // capacity 1, so that sending the result never blocks
}

// admit queues a write of the record of whether this server may take part in the cluster, and puts
// the record into effect once it is durable. It calls done with the result of the write.
func (n *node) admit(a *admission, done func(error)) {
	n.clusterGuard.set(cmp.Or(a.Cluster.Binding(), clusterid.None), n.hardState.term)
	n.writer.setAdmission(a)
	n.writer.whenSynced(func(err error) {
		if err == nil {
			n.admission.Store(a)
		}
		done(err)
	})
}

// introductionOf converts the response to a ForwardIdentity request into the input that package
// founding needs for its decision.
func introductionOf(resp *ForwardResponse, err error) clusterid.Introduction {
	if err != nil {
		return clusterid.Introduction{Err: err}
	}
	i := clusterid.Introduction{ID: string(resp.ID), Leader: string(resp.Leader), HasLog: !resp.Empty}
	i.Tag, i.Former = clusterid.Tag(resp.Cluster), resp.formerCluster()
	i.Number, i.List, i.Founders = resp.origin()
	return i
}

const (
	// foundingPause is the interval at which a server without a log polls the listed servers.
	foundingPause = 200 * time.Millisecond

	// foundingTimeout is how long a server that wants to found or join a cluster waits for the
	// others to respond to its first poll.
	foundingTimeout = time.Second

	// admissionTimeout is how long the leader may take to admit a server.
	admissionTimeout = 10 * time.Second

	// quietTimeouts is for how many election timeouts admissions may fail without a warning, as
	// they do while the leader changes.
	quietTimeouts = 15
)

// joiner is the worker that founds or joins a cluster for a server without a log.
type joiner struct {
	*shared

	// These fields limit the log lines of waitFor.
	lines      int
	lastLine   string
	lastLineAt time.Time
	hasWarned  bool
}

// run polls the listed servers and acts on their responses, until this server has a log or is shut
// down.
func (c *joiner) run() {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	c.workers.Go(func() {
		select {
		case <-c.stopping:
			cancel()
		case <-ctx.Done():
		}
	})
	var before []clusterid.Introduction
	lastSuccess := time.Now()
	for round := 0; c.status().last.index == 0 && ctx.Err() == nil; round++ {
		a, timeout := c.admission.Load(), c.config.Load().pollTimeout(round)
		now := c.askAll(ctx, a, timeout)
		c.findFormerMembers(ctx, a, now, timeout)
		if err := c.take(ctx, a, a.NextStep(string(c.localAddr), before, now, round), now); err != nil && ctx.Err() == nil {
			c.waitFor(err.Error(), time.Since(lastSuccess)/quietTimeouts > c.config.Load().answerTimeout())
		} else {
			lastSuccess = time.Now()
		}
		before = now
		select {
		case <-time.After(c.config.Load().Coordinator.foundingPause(round)):
		case <-ctx.Done():
		}
	}
}

// pollTimeout returns how long a round of polls waits for responses. The first round is short, so
// that a silent server hardly delays a join. Later ones allow for a slow dial, a handshake and a
// request to a distant server.
func (c *Config) pollTimeout(round int) time.Duration {
	return max(c.Coordinator.foundingTimeout(), min(foundingTimeout<<min(round, 10), 5*c.answerTimeout()))
}

// askAll requests the identities of all listed servers in parallel. Once one has named a leader,
// the others get no more time than in the first round.
func (c *joiner) askAll(ctx context.Context, a *admission, timeout time.Duration) []clusterid.Introduction {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	all := make([]clusterid.Introduction, len(a.Servers))
	var answered sync.WaitGroup
	for i, addr := range a.Servers {
		if addr == string(c.localAddr) {
			all[i] = introductionOf(c.identity(), nil)
			continue
		}
		answered.Go(func() {
			all[i] = introductionOf(sendForwardRequest(ctx, c.trans, c.localID, "", ServerAddress(addr), plainRequest(ForwardIdentity)))
			if all[i].Leader != "" {
				time.AfterFunc(c.config.Load().pollTimeout(0), cancel)
			}
		})
	}
	answered.Wait()
	return all
}

// findFormerMembers asks the listed servers that hold up the admission whether they were removed,
// and notes the answers in now. A server that does not answer counts as a member.
func (c *joiner) findFormerMembers(ctx context.Context, a *admission, now []clusterid.Introduction, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var answered sync.WaitGroup
	for _, i := range clusterid.Holdouts(now) {
		answered.Go(func() {
			status, err := askStatus(ctx, c.trans, c.localID, "", ServerAddress(a.Servers[i]))
			now[i].IsRemoved = err == nil && string(status.ID) == now[i].ID && status.Role == RoleRemoved
		})
	}
	answered.Wait()
}

// take carries out step, the next action of a server without a log. The action is to bootstrap the
// cluster, join it as a founder, ask the leader for admission, or wait.
func (c *joiner) take(ctx context.Context, a *admission, step clusterid.FoundingStep, now []clusterid.Introduction) error {
	next := *a
	switch {
	case step.Found:
		var first Configuration
		next.Founders = nil
		for i, s := range now {
			if s.IsNonvoter() {
				continue
			}
			next.Founders = append(next.Founders, s.Number)
			first.Servers = append(first.Servers, Server{Voter, ServerID(s.ID), ServerAddress(a.Servers[i])})
		}
		// Reuse the ID of an interrupted founding, since other servers may have it.
		next.Cluster = cmp.Or(c.currentClusterID().Bound(), drawClusterID())
		if slices.ContainsFunc(now, func(s clusterid.Introduction) bool { return s.Tag == clusterid.Absent }) {
			// Some server uses no cluster ID, so the first leader decides on the ID.
			next.Cluster = 0
		}
		c.logger.Info("founding the cluster: no server has a log", "servers", fmt.Sprintf("%+v", first.Servers))
		f := newFuture()
		c.submit(&bootstrapCall{first, f, &next}, f.respond)
		return f.Error()
	case step.Enter != nil:
		next.Founders, next.Cluster = step.Enter, clusterid.OfFounders(now, step.Enter)
		c.logger.Info("the cluster has been founded, with this server as a voter")
	case step.Ask != "":
		ctx, cancel := context.WithTimeout(ctx, admissionTimeout+foundingTimeout)
		defer cancel()
		req := requestAbout(ForwardAdmission, c.localID, c.localAddr)
		next.AsNonvoter = c.config.Load().JoinAsNonvoter
		if next.AsNonvoter {
			req.Kind = ForwardNonvoterAdmission
		}
		resp, err := sendForwardRequest(ctx, c.trans, c.localID, "", ServerAddress(step.Ask), req)
		if err != nil {
			return fmt.Errorf("the leader to admit this server: the admission request failed: %w", err)
		}
		since, _ := resp.index()
		if since == 0 {
			return fmt.Errorf("the leader to admit this server: the response from %s does not confirm the admission", step.Ask)
		}
		next.Since, next.Term, next.Cluster = since, resp.Term, clusterid.Tag(resp.Cluster).Bound()
		// Keep the founders' disk IDs, to pass on to founders that lack them.
		next.Founders = now[slices.Index(a.Servers, step.Ask)].Founders
		if next.AsNonvoter {
			c.logger.Info("the leader has taken this server in as a non-voter", "asked", step.Ask)
		} else {
			c.logger.Info("the leader has taken this server in, which gets its vote when it has caught up", "asked", step.Ask)
		}
	default:
		c.waitFor(step.Wait, step.NeedsOperator)
		return nil
	}
	done := make(chan error, 1)
	c.submit(admittedEvent{&next, done}, func(err error) { done <- err })
	return <-done
}

// promptLines is how many reasons for waiting are logged at once. That covers an ordinary start, in
// which the listed servers come up one after another.
const promptLines = 5

// waitFor publishes why this server is not in a cluster yet, and logs the reason if it has changed.
// The text of a lasting problem can change with each attempt, because the servers are asked in
// turn. So later reasons are logged only once a minute. One that needs an operator is a warning,
// and the first of those is never held back.
func (c *joiner) waitFor(what string, needsOperator bool) {
	c.awaited.Store(&what)
	isTooSoon := c.lines >= promptLines && time.Since(c.lastLineAt) < logging.Interval
	isFirstWarning, isRepetitive := needsOperator && !c.hasWarned, what == c.lastLine || isTooSoon
	if isRepetitive && !isFirstWarning {
		return
	}
	c.lines, c.lastLine, c.lastLineAt = c.lines+1, what, time.Now()
	shown := phrase.PrintableLine(what) // loggers escape values, but not the message
	if needsOperator {
		c.hasWarned = true
		c.logger.Warn("this server has no log yet, and waits for " + shown)
	} else {
		c.logger.Info("this server has no log yet, and waits for " + shown)
	}
}

// checkSuffrage returns an error if JoinAsNonvoter disagrees with the configuration. A server that
// AddNonvoter or DemoteVoter has made a non-voter needs no setting.
func (s *shared) checkSuffrage() error {
	self, isMember := s.status().latest.config.find(s.localID)
	switch a, isSet := s.admission.Load(), s.config.Load().JoinAsNonvoter; {
	case isSet && isMember && self.Suffrage == Voter:
		return errors.New("it has JoinAsNonvoter, but is a voter: turn the setting off, or run raftctl demote once there are enough other voters")
	case !isSet && self.Suffrage == Nonvoter && a != nil && a.AsNonvoter:
		return errors.New("it has joined as a non-voter, but no longer has JoinAsNonvoter: turn the setting on, or give it a vote with raftctl add")
	}
	return nil
}

// admitForwarded runs on the leader, and admits a server without a log that has asked to join. It
// returns the index of a committed configuration in which that server is a member but not a voter.
func (s *shared) admitForwarded(ctx context.Context, kind ForwardKind, id ServerID, address ServerAddress) (index uint64, err error) {
	ctx, cancel := context.WithTimeout(ctx, admissionTimeout)
	defer cancel()
	there, err := AskIdentity(ctx, s.trans, s.localID, address)
	switch {
	case err != nil:
		return 0, fmt.Errorf("the leader can't reach the joining server at %s; all servers must be able to reach that address: %w", address, err)
	case there.ID != id:
		return 0, fmt.Errorf("the joining server's address, %s, leads to the server %s", address, there.ID)
	case !there.Empty:
		return 0, fmt.Errorf("%s has a log, and only an empty server can ask to be admitted", id)
	}
	j := newJoinCall(id, address)
	j.isAdmission = true
	if kind == ForwardNonvoterAdmission {
		j.server.Suffrage = Nonvoter
	}
	err = s.join(ctx, j)
	if err != nil {
		return 0, err
	}
	led := new(verifyFuture) // confirm leadership: a newer leader may have made the server a voter
	led.init()
	s.readers.put(led)
	return j.index, led.Error()
}
