package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/compare"
)

// This file compares the state machines of a cluster. compare_mark.go schedules the comparisons and acts on their
// results.
//
// The leader appends a no-op with a random tag in its Extensions. Each server captures its state just before its FSM
// reaches that no-op. All digests thus describe the same log index, even if a server lags. The leader then collects the
// digests, and sends the verdict to every member. All of this runs outside the main loop.

// ComparableFSM is an optional extension of [FSM] by which the servers of a cluster check that their states are equal.
// They do so every Config.CompareInterval, after a restart or a restored snapshot, and on [Raft.CompareStates].
type ComparableFSM interface {
	FSM

	// Digest captures the current state, and must return quickly. The node calls sum exactly once, concurrently with
	// later calls of Apply. Before the node calls Restore, it cancels the context of sum and waits for sum to return.
	//
	// For a given scheme, equal states must have equal sums, no matter how the states were reached. Change the scheme
	// string whenever the calculation changes: servers with different schemes are not compared.
	Digest() (scheme string, sum func(context.Context) ([]byte, error))
}

// Comparison is the result of comparing the states of all members at one log index.
type Comparison struct {
	Index uint64    `json:"index"`
	Time  time.Time `json:"time"`

	// Equal groups the members by equal states, with the group that has the most voters first. More than one group means
	// that the states have diverged.
	Equal [][]ServerID `json:"equal"`

	// Missing lists the members that were not compared, each with the reason.
	Missing map[ServerID]string `json:"missing,omitempty"`

	// Diverged lists the members that differ from a majority of all voters. Without such a majority it is empty.
	Diverged []ServerID `json:"diverged,omitempty"`
}

func (c *Comparison) clone() *Comparison {
	if c == nil {
		return nil
	}
	d := &Comparison{c.Index, c.Time, slices.Clone(c.Equal), maps.Clone(c.Missing), slices.Clone(c.Diverged)}
	for i, set := range d.Equal {
		d.Equal[i] = slices.Clone(set)
	}
	return d
}

// CompareStates compares the states of all members at one log index; see [ComparableFSM]. It works on every server, and
// waits for a leader and for the digests. A member that has sent no digest shortly before the deadline of ctx counts as
// missing.
//
// Differing states are reported in the result, not as an error. The error matches [errors.ErrUnsupported] if the leader
// runs hashicorp/raft or an earlier release of this library.
func (r *Raft) CompareStates(ctx context.Context) (c Comparison, err error) {
	result, err := r.callLeader(ctx, ForwardCompare, 0)
	if err == nil {
		err = json.Unmarshal(result, &c)
	}
	return c, err
}

// AskToCompare asks the member at target to call [Raft.CompareStates]. It is meant for operators' tools, like [AskToAdd].
func AskToCompare(ctx context.Context, trans Transport, target ServerAddress) (c Comparison, err error) {
	resp, err := ask(ctx, trans, "", "", target, leaderCallRequest(ForwardCompare, 0).until(ctx))
	if err == nil {
		err = json.Unmarshal(resp.result(), &c)
	}
	return c, unsupportedIfUnknown(err)
}

// compareOnRequest runs a caller's comparison on the leader. It cancels a running automatic comparison, which
// may be waiting for a digest that hangs.
func (r *Raft) compareOnRequest(ctx context.Context) ([]byte, error) {
	if cancel := r.comparisons.cancelAutomatic.Load(); cancel != nil {
		(*cancel)()
	}
	select {
	case r.comparisons.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	c, err := r.compareInTurn(ctx)
	if err != nil {
		return nil, err
	}
	return json.Marshal(c)
}

// compareInTurn runs one comparison on the leader, and then lets the next comparison start.
func (r *Raft) compareInTurn(ctx context.Context) (*Comparison, error) {
	defer r.comparisons.endTurn()
	if len(r.status().latest.config.Servers) == 1 { // skip the no-op entry, which could keep this server from merging into another cluster (R24)
		c := &Comparison{Index: r.applied(), Time: time.Now(), Equal: [][]ServerID{{r.localID}}}
		if r.fsm.digests == nil {
			c.Equal, c.Missing = nil, map[ServerID]string{r.localID: notComparable}
		}
		return c, nil
	}
	tag := compare.NewTag()
	index, err := r.appendNoop(ctx, tag)
	if err != nil {
		return nil, err
	}
	members := r.status().latest
	answers := r.collectDigests(ctx, members.config, index, tag)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	judged := compare.Judge(answers, members.config.voters())
	if r.status().latest.index > index { // the voters may have changed, so the majority is in doubt
		judged.Diverged, judged.HasMajority = nil, false
	}
	v := &judgement{Comparison{index, time.Now(), judged.Equal, judged.Missing, judged.Diverged}, tag, judged.HasMajority}
	r.announce(ctx, members.config, v)
	return &v.Comparison, nil
}

func (r *Raft) collectDigests(ctx context.Context, members Configuration, index uint64, tag []byte) map[ServerID]compare.Answer {
	ctx, cancel := compare.Early(ctx)
	defer cancel()
	var ids []ServerID
	for _, s := range members.Servers {
		ids = append(ids, s.ID)
	}
	return compare.Collect(ctx, ids, func(ctx context.Context, id ServerID) (a compare.Answer, err error) {
		member, _ := members.find(id)
		resp, err := r.askMember(ctx, member, digestRequest(index, tag))
		if errors.Is(err, errors.ErrUnsupported) {
			return a, fmt.Errorf("the server has restarted, or runs a library that cannot compare states: %w", err)
		}
		if err == nil {
			err = json.Unmarshal(resp.result(), &a)
		}
		return a, err
	})
}

// announce sends a comparison's verdict to all members, and waits until they have stored it. A member that misses the
// verdict asks for another comparison.
func (r *Raft) announce(ctx context.Context, members Configuration, v *judgement) {
	ctx, cancel := compare.Early(ctx)
	defer cancel()
	text, _ := json.Marshal(v) // these types always encode
	var wg sync.WaitGroup
	for _, s := range members.Servers {
		wg.Go(func() { _, _ = r.askMember(ctx, s, verdictRequest(text)) })
	}
	wg.Wait()
}

// askMember sends a digest request or a verdict to a member, which may be this server itself.
func (r *Raft) askMember(ctx context.Context, s Server, req *ForwardRequest) (*ForwardResponse, error) {
	r.signed(req)
	if s.ID == r.localID {
		return r.serveComparison(ctx, req)
	}
	ctx, cancel := context.WithTimeout(ctx, 5*r.config.Load().answerTime())
	defer cancel()
	resp, err := ask(ctx, r.trans, r.localID, s.ID, s.Address, req)
	if err == nil {
		err = r.checkSender(s, resp)
	}
	return resp, unsupportedIfUnknown(err)
}

// answerTime returns how long the leader waits for a member's response when it queries the member on behalf of an API call.
func (c *Config) answerTime() time.Duration {
	return min(max(c.ElectionTimeout, time.Second), time.Minute)
}

const notComparable = "the server's FSM does not implement ComparableFSM"

// serveComparison answers the leader's request for a digest, or takes its verdict.
func (r *Raft) serveComparison(ctx context.Context, req *ForwardRequest) (resp *ForwardResponse, err error) {
	index, data, ok := req.comparison()
	if !ok {
		return nil, errors.New("a digest or verdict request must have exactly one command")
	}
	ctx, cancel := context.WithTimeout(ctx, r.config.Load().answerTime())
	defer cancel()
	resp = r.forwardResponse()
	if req.Kind == ForwardVerdict {
		return resp, r.takeVerdict(ctx, data)
	}
	a := compare.Answer{Missing: notComparable}
	switch {
	case r.fsm.digests == nil:
	case r.WaitApplied(ctx, index) != nil:
		a = compare.Answer{Missing: fmt.Sprintf("the server's FSM is at entry %d, and has not reached %d", r.applied(), index), Wait: compare.ForEntry}
	default:
		a = r.fsm.digests.Answer(ctx, data)
	}
	result, err := json.Marshal(a)
	resp.setResult(result)
	return resp, err
}

// untilComparison returns how many entries precede the next comparison entry (the no-op that starts a comparison). Those
// entries may be applied in one batch. If the first entry is a comparison entry, untilComparison captures the FSM's state.
//
// The state is not captured if the entry is from an earlier term, or was already in the log at startup. In the second
// case, an FSM with NoSnapshotRestoreOnStart may already have applied later entries.
func (f *fsmRunner) untilComparison(entries []*Log) int {
	for i, e := range entries {
		switch {
		case e.Type == LogCommand:
			f.digests.HasChanged.Store(true)
		case e.Type != LogNoop || !compare.IsTag(e.Extensions):
		case i > 0:
			return i
		case f.isNews(idOf(e)):
			f.digests.Begin(e.Extensions)
		default:
			f.digests.Discard()
		}
	}
	return len(entries)
}
