package raftgrpc_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/raftgrpc"
)

func TestFirewallSwallowsAnswers(t *testing.T) { distant.CheckFirewalls(t, overSimnet.Start) }

func TestFirewallForgetsIdleConnections(t *testing.T) {
	distant.CheckIdleConnections(t, overSimnet.Start)
}

// pooled is a transport with idle connections to the server b, which answers all requests at once.
type pooled struct{ *raftgrpc.Transport }

func newPooled(t *testing.T, network *simnet.Network) pooled {
	open := func(name string) *raftgrpc.Transport {
		trans := overSimnet(t, network.Listen(name)).(*raftgrpc.Transport)
		t.Cleanup(func() { trans.Close() })
		return trans
	}
	a, b := pooled{open("a")}, open("b")
	b.SetForwardHandler(func(rpc raft.RPC) { rpc.Respond(new(raft.ForwardResponse), nil) })
	go func() {
		for {
			select {
			case rpc := <-b.Consumer():
				if _, ok := rpc.Command.(*raft.RequestVoteRequest); ok {
					rpc.Respond(new(raft.RequestVoteResponse), nil)
				} else {
					rpc.Respond(new(raft.AppendEntriesResponse), nil)
				}
			case <-t.Context().Done():
				return
			}
		}
	}()
	a.fill(t)
	return a
}

// fill makes as many calls at once as the pool keeps connections.
func (p pooled) fill(t *testing.T) {
	var calls sync.WaitGroup
	for range 5 {
		calls.Go(func() {
			if err := p.forward(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
}

func (p pooled) forward(ctx context.Context) error {
	return p.Forward(ctx, "b", "b", new(raft.ForwardRequest), new(raft.ForwardResponse))
}

func (p pooled) forwardWithin(d time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	defer cancel()
	return p.forward(ctx)
}

func (p pooled) vote() error {
	return p.RequestVote("b", "b", new(raft.RequestVoteRequest), new(raft.RequestVoteResponse))
}

func (p pooled) appendEntries() error {
	return p.AppendEntries("b", "b", new(raft.AppendEntriesRequest), new(raft.AppendEntriesResponse))
}

func TestFirewallCostsOneCall(t *testing.T) {
	for name, call := range map[string]func(pooled) error{
		"Forward":       func(p pooled) error { return p.forwardWithin(900 * time.Millisecond) },
		"RequestVote":   pooled.vote,
		"AppendEntries": pooled.appendEntries,
	} {
		t.Run(name, func(t *testing.T) {
			distant.Continents.Run(t, func(t *testing.T, network *simnet.Network) {
				p := newPooled(t, network)
				network.Forget()
				go call(p)
				time.Sleep(time.Second)
				if err := call(p); err != nil {
					t.Errorf("the second call: %v", err)
				}
			})
		})
	}
}

// A caller who gives up loses its own connection, and no other.
func TestImpatienceIsNoFirewall(t *testing.T) {
	for name, call := range map[string]func(pooled) error{
		"short deadline": func(p pooled) error { return p.forwardWithin(100 * time.Millisecond) },
		"cancellation": func(p pooled) error {
			ctx, cancel := context.WithCancel(context.Background())
			time.AfterFunc(time.Second, cancel)
			return p.forward(ctx)
		},
	} {
		t.Run(name, func(t *testing.T) {
			distant.Place{RoundTrip: 2 * time.Second}.Run(t, func(t *testing.T, network *simnet.Network) {
				p := newPooled(t, network)
				dials := distant.CountDials(network, "a", "b")
				if call(p) == nil {
					t.Fatal("the call has succeeded")
				}
				p.fill(t)
				if dials.Load() > 1 {
					t.Errorf("%d dials", dials.Load())
				}
			})
		})
	}
}

// Answers that are always late cost the idle connections only once.
func TestDistanceIsNoFirewall(t *testing.T) {
	distant.Place{RoundTrip: time.Second}.Run(t, func(t *testing.T, network *simnet.Network) {
		p := newPooled(t, network)
		dials := distant.CountDials(network, "a", "b")
		for range 10 {
			var calls sync.WaitGroup
			calls.Go(func() { _ = p.vote() })
			time.Sleep(800 * time.Millisecond)
			calls.Go(func() { _ = p.vote() })
			calls.Wait()
		}
		if dials.Load() > 1 {
			t.Errorf("%d dials", dials.Load())
		}
	})
}
