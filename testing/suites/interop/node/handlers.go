package node

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// enqueueTimeout bounds how long a call waits for the leader to accept it.
const enqueueTimeout = 3 * time.Second

// handler returns the HTTP handler through which the driver controls the node.
func (n *node) handler() http.Handler {
	mux := http.NewServeMux()
	post := func(path string, f func(*http.Request) control.Result) {
		mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) { reply(w, f(r)) })
	}
	post(control.Apply, n.apply)
	post(control.Propose, n.propose)
	post(control.Barrier, func(*http.Request) control.Result { return n.result(n.raft.Barrier(enqueueTimeout)) })
	post(control.Verify, func(*http.Request) control.Result { return n.result(n.raft.VerifyLeader()) })
	post(control.Member, n.member)
	post(control.Transfer, n.transfer)
	post(control.Snapshot, func(*http.Request) control.Result { return n.result(n.raft.Snapshot()) })
	post(control.Restore, n.restore)
	if n.lib.Guards != nil {
		post(control.Require, n.require)
		post(control.Compare, n.compare)
	}
	post(control.Cut, func(r *http.Request) control.Result {
		n.network.cutOff(r.URL.Query()["cut"])
		return control.Result{Outcome: control.Acked}
	})
	mux.HandleFunc("GET "+control.GetState, func(w http.ResponseWriter, _ *http.Request) { reply(w, n.status()) })
	mux.HandleFunc("GET "+control.GetLog, func(w http.ResponseWriter, _ *http.Request) { reply(w, n.log()) })
	mux.HandleFunc("GET "+control.Applied, func(w http.ResponseWriter, _ *http.Request) { reply(w, n.machine.applied()) })
	return mux
}

func reply(w http.ResponseWriter, v any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(v)
}

// result waits for a future, and converts its outcome to a Result.
func (n *node) result(f raft.Future) control.Result {
	if err := f.Error(); err != nil {
		return n.failed(err)
	}
	return control.Result{Outcome: control.Acked, Term: n.term()}
}

// failed is the result of a call that ended with an error.
func (n *node) failed(err error) control.Result {
	return control.Result{Outcome: n.outcome(err), Error: err.Error()}
}

// outcome returns Refused if the API documentation promises that a call with this error has had no
// effect. Otherwise it returns Unknown.
func (n *node) outcome(err error) control.Outcome {
	for _, refusal := range []error{raft.ErrNotLeader, raft.ErrLeadershipTransferInProgress, raft.ErrEnqueueTimeout, n.lib.NoEffect} {
		if refusal != nil && errors.Is(err, refusal) {
			return control.Refused
		}
	}
	return control.Unknown
}

func (n *node) apply(r *http.Request) control.Result {
	cmd, err := io.ReadAll(r.Body)
	if err != nil {
		return control.Result{Outcome: control.Refused, Error: err.Error()}
	}
	f := n.raft.Apply(cmd, enqueueTimeout)
	if err := f.Error(); err != nil {
		return n.failed(err)
	}
	return applied(f.Response(), f.Index())
}

// applied builds the Result of a successful command from the state machine's response.
func applied(response any, index uint64) control.Result {
	rec, ok := response.(control.Record)
	if !ok || rec.Index != index {
		return control.Result{Outcome: control.Acked, Index: index, Error: fmt.Sprintf("success with response %v", response)}
	}
	return control.Result{Outcome: control.Acked, Index: rec.Index, Term: rec.Term}
}

func (n *node) propose(r *http.Request) control.Result {
	if n.lib.Propose == nil {
		return n.apply(r)
	}
	cmd, err := io.ReadAll(r.Body)
	if err != nil {
		return control.Result{Outcome: control.Refused, Error: err.Error()}
	}
	ctx, cancel := context.WithTimeout(r.Context(), enqueueTimeout)
	defer cancel()
	led := n.raft.State() == raft.Leader
	response, index, err := n.lib.Propose(n.raft, ctx, cmd)
	if err != nil {
		return n.failed(err)
	}
	res := applied(response, index)
	res.Passed = !led && n.raft.State() != raft.Leader
	return res
}

func (n *node) member(r *http.Request) control.Result {
	id, addr := raft.ServerID(r.FormValue("id")), raft.ServerAddress(r.FormValue("addr"))
	switch op := r.FormValue("op"); op {
	case "voter":
		return n.result(n.raft.AddVoter(id, addr, 0, enqueueTimeout))
	case "server":
		return n.addServer(r.Context(), id, addr)
	case "nonvoter":
		return n.result(n.raft.AddNonvoter(id, addr, 0, enqueueTimeout))
	case "demote":
		return n.result(n.raft.DemoteVoter(id, 0, enqueueTimeout))
	case "remove":
		return n.result(n.raft.RemoveServer(id, 0, enqueueTimeout))
	default:
		return control.Result{Outcome: control.Refused, Error: "unknown op " + op}
	}
}

// addServer calls Raft.AddServer. If the library lacks that method, as hashicorp/raft does,
// addServer calls AddVoter instead, which makes the server a voter at once.
func (n *node) addServer(ctx context.Context, id raft.ServerID, addr raft.ServerAddress) control.Result {
	r, ok := any(n.raft).(interface {
		AddServer(context.Context, raft.ServerID, raft.ServerAddress) error
	})
	if !ok {
		return n.result(n.raft.AddVoter(id, addr, 0, enqueueTimeout))
	}
	if err := r.AddServer(ctx, id, addr); err != nil {
		return control.Result{Outcome: control.Unknown, Error: err.Error()}
	}
	return control.Result{Outcome: control.Acked, Term: n.term()}
}

func (n *node) transfer(r *http.Request) control.Result {
	if id := r.FormValue("id"); id != "" {
		return n.result(n.raft.LeadershipTransferToServer(raft.ServerID(id), raft.ServerAddress(r.FormValue("addr"))))
	}
	return n.result(n.raft.LeadershipTransfer())
}

// restoreTimeout bounds how long a restore waits to be accepted by the leader and to be committed.
const restoreTimeout = 8 * time.Second

// restore takes a snapshot and passes it to Restore, as a user would with a backup. If the
// request's body has a command, restore adds that command to the snapshot's state. If the request
// names servers to disconnect from, the node disconnects from them immediately before it calls
// Restore. If the node disconnected earlier, it could notice that it has lost its majority and step
// down before the call.
func (n *node) restore(r *http.Request) control.Result {
	cmd, err := io.ReadAll(r.Body)
	if err != nil {
		return control.Result{Outcome: control.Refused, Error: err.Error()}
	}
	taken := n.raft.Snapshot()
	if res := n.result(taken); res.Outcome != control.Acked {
		return res
	}
	meta, rc, err := taken.Open()
	if err != nil {
		return control.Result{Outcome: control.Unknown, Error: err.Error()}
	}
	defer rc.Close()
	res := control.Result{Outcome: control.Acked, Index: meta.Index + 1, Term: meta.Term}
	var added []byte
	if len(cmd) > 0 {
		added = encodeRecord(recordOf(&raft.Log{Index: res.Index, Term: res.Term, Data: cmd}))
	}
	meta.Size += int64(len(added))
	if cut := r.URL.Query()["cut"]; len(cut) > 0 {
		n.network.cutOff(cut)
	}
	if err := n.raft.Restore(meta, io.MultiReader(rc, bytes.NewReader(added)), restoreTimeout); err != nil {
		return n.failedRestore(err)
	}
	return res
}

// failedRestore classifies the error of a Restore. ErrNotLeader does not prove that the call had no
// effect, because hashicorp/raft also returns that error after the restore has taken effect.
func (n *node) failedRestore(err error) control.Result {
	if n.lib.NoEffect != nil && errors.Is(err, n.lib.NoEffect) {
		return control.Result{Outcome: control.Refused, Error: err.Error()}
	}
	return control.Result{Outcome: control.Unknown, Error: err.Error()}
}

func (n *node) term() uint64 { return number(n.raft.Stats()["term"]) }

func number(s string) uint64 {
	v, _ := strconv.ParseUint(s, 10, 64)
	return v
}

// status returns the node's status. The reported Raft state must belong to the reported term.
// status therefore reads the term before and after it reads the state, and retries until the two
// terms are equal.
func (n *node) status() control.Status {
	var st control.Status
	for term, same := n.term(), false; !same; {
		stats := n.raft.Stats() // reads the state first, then the term
		st.State, st.Term = stats["state"], number(stats["term"])
		same, term = st.Term == term, st.Term
	}
	st.ID = string(n.id)
	_, leader := n.raft.LeaderWithID()
	st.Leader = string(leader)
	st.Commit = n.raft.CommitIndex()
	st.First, _ = n.store.FirstIndex()
	st.Last = n.raft.LastIndex()
	st.Snapshot = number(n.raft.Stats()["last_snapshot_index"])
	n.machine.describe(&st)
	if n.lib.Guards != nil {
		st.Required, st.Compared = n.lib.Guards.Describe(n.raft)
	}
	if n.lib.ClusterID != nil {
		if id := n.lib.ClusterID(n.raft); id != 0 {
			st.Cluster = fmt.Sprintf("%016x", id)
		}
	}
	if f := n.raft.GetConfiguration(); f.Error() == nil {
		for _, s := range f.Configuration().Servers {
			st.Servers = append(st.Servers, control.Server{
				ID: string(s.ID), Addr: string(s.Address), Suffrage: s.Suffrage.String()})
		}
	}
	return st
}

// log returns the entries in the log store, except those that are compacted during the call. It
// reads forwards from the first index and backwards from the last, each time until an entry is
// missing. It cannot try every index, because a restore may leave a huge gap in the log.
func (n *node) log() []control.Entry {
	first, _ := n.store.FirstIndex()
	last, _ := n.store.LastIndex()
	var head, tail []control.Entry
	for ; first <= last; first++ {
		e, ok := n.entry(first)
		if !ok {
			break
		}
		head = append(head, e)
	}
	for ; last > first; last-- {
		e, ok := n.entry(last)
		if !ok {
			break
		}
		tail = append(tail, e)
	}
	for _, t := range slices.Backward(tail) {
		head = append(head, t)
	}
	return head
}

func (n *node) entry(index uint64) (e control.Entry, ok bool) {
	var l raft.Log
	if err := n.store.GetLog(index, &l); err != nil {
		return e, false
	}
	e = control.Entry{Index: l.Index, Term: l.Term, Type: uint8(l.Type), Sum: sum(l.Data, l.Extensions)}
	if !l.AppendedAt.IsZero() {
		e.Appended = l.AppendedAt.UnixNano()
	}
	return e, true
}
