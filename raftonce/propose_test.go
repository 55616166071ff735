package raftonce_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftonce"
	"github.com/hashicorp/raft/testing/rafttest"
)

// scriptedNode answers each call with the next of its errors, and repeats the last error when they
// run out.
type scriptedNode struct {
	errs     []error
	response any
	calls    int
}

func (n *scriptedNode) ReadIndex(context.Context) (uint64, error) {
	n.calls++
	return 7, n.errs[min(n.calls, len(n.errs))-1]
}

func (n *scriptedNode) Propose(ctx context.Context, _ []byte) (any, uint64, error) {
	index, err := n.ReadIndex(ctx)
	return n.response, index, err
}

func newTicket(t *testing.T, node raftonce.Node) raftonce.Ticket {
	t.Helper()
	ticket, err := raftonce.NewTicket(t.Context(), node)
	must(t, err)
	return ticket
}

func propose(t *testing.T, node raftonce.Node, cmd command) raftonce.Result {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	response, _, err := raftonce.Propose(ctx, node, cmd.encode())
	must(t, err)
	return response.(raftonce.Result)
}

func TestNewTicket(t *testing.T) {
	node := &scriptedNode{errs: []error{nil, nil, raft.ErrRaftShutdown}}
	a, b := newTicket(t, node), newTicket(t, node)
	if a == b || !strings.HasPrefix(a.String(), "0000000000000007") {
		t.Errorf("the tickets for index 7 are %v and %v", a, b)
	}
	if _, err := raftonce.NewTicket(t.Context(), node); !errors.Is(err, raft.ErrRaftShutdown) {
		t.Errorf("the error on a stopped node is %v", err)
	}
}

func TestTicketText(t *testing.T) {
	want := ticketAt(7, 0xff)
	text := want.String()
	data, err := json.Marshal(want)
	must(t, err)
	same(t, string(data), `"`+text+`"`)
	var got raftonce.Ticket
	must(t, json.Unmarshal(data, &got))
	for _, bad := range []string{"", text[1:], text[2:], text + "00", "11" + text[3:] + "x"} {
		if got.UnmarshalText([]byte(bad)) == nil {
			t.Errorf("%q is accepted", bad)
		}
	}
	same(t, got, want)
}

func TestPropose(t *testing.T) {
	lost, covered := raft.ErrLeadershipLost, errors.New("a snapshot has replaced the entry")
	unsent := fmt.Errorf("%w: %w", raft.ErrNoEffect, raft.ErrRaftShutdown)
	for name, c := range map[string]struct {
		attempts  []error
		response  any
		is, isNot error
	}{
		"success":                     {[]error{nil}, "any response", nil, raft.ErrNoEffect},
		"unknown outcomes":            {[]error{lost, covered, nil}, repeated("1"), nil, raft.ErrNoEffect},
		"forgotten":                   {[]error{lost, nil}, forgotten, raftonce.ErrForgotten, raft.ErrNoEffect},
		"refused":                     {[]error{raft.ErrDiskFull}, nil, raft.ErrNoEffect, nil},
		"refused after unknown":       {[]error{lost, raft.ErrDiskFull}, nil, nil, raft.ErrNoEffect},
		"not forwarded after unknown": {[]error{covered, raft.ErrNotLeader}, nil, nil, raft.ErrNotLeader},
		"stopped after unknown":       {[]error{lost, unsent}, nil, raft.ErrRaftShutdown, raft.ErrNoEffect},
		"halted":                      {[]error{fmt.Errorf("halted: %w", raft.ErrRaftShutdown)}, nil, raft.ErrRaftShutdown, raft.ErrNoEffect},
		"restored":                    {[]error{lost, raft.ErrAbortedByRestore}, nil, raft.ErrAbortedByRestore, raft.ErrNoEffect},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				node := &scriptedNode{errs: c.attempts, response: c.response}
				response, _, err := raftonce.Propose(ctx, node, nil)
				same(t, node.calls, len(c.attempts))
				same(t, response, c.response)
				if c.response == nil && err == nil || (c.response != nil || c.is != nil) && !errors.Is(err, c.is) || errors.Is(err, c.isNot) {
					t.Errorf("the error is %v; want %v, and not %v", err, c.is, c.isNot)
				}
			})
		})
	}
}

func TestProposeEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		node := &scriptedNode{errs: []error{raft.ErrLeadershipLost}}
		_, _, err := raftonce.Propose(ctx, node, nil)
		if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, raft.ErrNoEffect) || !strings.Contains(err.Error(), "leadership lost") {
			t.Errorf("the error is %v", err)
		}
		if node.calls > 100 {
			t.Errorf("%d attempts in a minute", node.calls)
		}
	})
}

// startBoltServer starts a cluster of one counter on bbolt.
func startBoltServer(t *testing.T) *rafttest.Node {
	dir := t.TempDir()
	return rafttest.MakeClusterCustom(t, &rafttest.MakeClusterOpts{Peers: 1, Bootstrap: true, MakeFSMFunc: func() raft.FSM {
		c, err := openFast(dir)
		must(t, err)
		return c
	}}).LeaderNode()
}

func TestFailedDatabaseHalts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startBoltServer(t)
		cmd := command{Ticket: newTicket(t, n.Raft()), Add: 5}
		must(t, n.FSM().(*boltCounter).Close())
		_, _, err := raftonce.Propose(t.Context(), n.Raft(), cmd.encode())
		if !errors.Is(err, raft.ErrRaftShutdown) || errors.Is(err, raft.ErrNoEffect) {
			t.Fatalf("the error without a database is %v", err)
		}
		<-n.Raft().Done()
		must(t, n.Start())
		// The server has applied the entry during its restart.
		same(t, propose(t, n.Raft(), cmd), repeated("5"))
	})
}

func TestRefusalIsFoundInAnyResponse(t *testing.T) {
	type embeds struct{ raftonce.Result }
	type embedsPointer struct{ *raftonce.Result }
	refused := raftonce.Result{Refusal: raftonce.ErrForgotten}
	for want, responses := range map[error][]any{
		raftonce.ErrForgotten: {refused, &refused, embeds{refused}, &embeds{refused}, embedsPointer{&refused}},
		nil:                   {nil, "text", embeds{}, (*raftonce.Result)(nil), (*embeds)(nil), embedsPointer{}},
	} {
		for _, response := range responses {
			if _, _, err := raftonce.Propose(t.Context(), &scriptedNode{errs: []error{nil}, response: response}, nil); err != want {
				t.Errorf("the response %#v gives the error %v, want %v", response, err, want)
			}
		}
	}
}

func TestRefusalStopsNoServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startBoltServer(t).Raft()
		if _, _, err := raftonce.Propose(t.Context(), r, []byte(`{"Add":1}`)); !errors.Is(err, raftonce.ErrBadTicket) {
			t.Errorf("the error without a ticket is %v", err)
		}
		same(t, propose(t, r, command{Ticket: newTicket(t, r), Add: 5}), applied("5"))
	})
}

func TestRestoreForgetsTicketsSinceTheBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := startBoltServer(t).Raft()
		before := command{Ticket: newTicket(t, r), Add: 1}
		propose(t, r, before)
		var backup bytes.Buffer
		must(t, r.Backup(t.Context(), &backup))
		since := command{Ticket: newTicket(t, r), Add: 10}
		propose(t, r, since)
		must(t, r.RestoreBackup(t.Context(), &backup))
		same(t, propose(t, r, before), repeated("1"))
		same(t, propose(t, r, since), applied("11"))
	})
}
