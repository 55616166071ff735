package nodes

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file plants typical bugs in a service's FSM, and checks that the servers detect the
// diverged state (R41).

// account is a ComparableFSM that adds up its commands.
type account struct {
	flaws *flaws

	mu   sync.Mutex
	book book
}

type book struct {
	Balance, Fees int
	Day           string
}

// flaws are the bugs that a test plants in one server's FSM. They outlive a restart.
type flaws struct {
	readsClock, forgetsFees bool
	skips                   string // a command that Apply ignores
	miscounts               func() bool
}

func (a *account) Apply(e *raft.Log) any {
	a.mu.Lock()
	defer a.mu.Unlock()
	if string(e.Data) == a.flaws.skips {
		return nil
	}
	at := e.AppendedAt
	if a.flaws.readsClock {
		at = time.Now()
	}
	a.book = book{a.book.Balance + len(e.Data), a.book.Fees + 1, at.UTC().Format("2006-01-02 15:04")}
	if a.flaws.miscounts != nil && a.flaws.miscounts() {
		a.book.Balance++
	}
	return nil
}

func (a *account) edit(change func(*book)) book {
	a.mu.Lock()
	defer a.mu.Unlock()
	change(&a.book)
	return a.book
}

func (a *account) read() book { return a.edit(func(*book) {}) }

func (a *account) Snapshot() (raft.FSMSnapshot, error) {
	b := a.read()
	return raft.SnapshotFunc(func(w io.Writer) error { return json.NewEncoder(w).Encode(b) }), nil
}

func (a *account) Restore(r io.ReadCloser) error {
	defer r.Close()
	var restored book
	err := json.NewDecoder(r).Decode(&restored)
	if a.flaws.forgetsFees {
		restored.Fees = 0
	}
	a.edit(func(b *book) { *b = restored })
	return err
}

func (a *account) Digest() (string, func(context.Context) ([]byte, error)) {
	b := a.read()
	return "account/1", func(context.Context) ([]byte, error) { return fmt.Append(nil, b), nil }
}

// bank is a cluster whose FSMs have the type account. Before a fault is planted, lead is the leader
// and victim is a follower.
type bank struct {
	*cluster
	lead, victim *node
	accounts     map[*node]*account
}

// For each planted fault, every server reports the divergence after the first automatic comparison
// of the FSM states. Some faults model a bug in the binary. All servers have such a bug, but only
// one server triggers it.
func TestPlantedFaultsAreFound(t *testing.T) {
	need.Slow(t)
	const interval = 5 * time.Minute
	for _, tt := range []struct {
		name   string
		binary flaws
		plant  func(b *bank) (wrong *node)
		within time.Duration
	}{
		{"a clock in Apply", flaws{readsClock: true}, func(b *bank) *node {
			time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + 45*time.Second)))
			b.isolate(b.victim)
			b.lead.apply("late")
			time.Sleep(20 * time.Second)
			b.heal()
			return b.victim
		}, interval},
		{"a field lost by Restore at a start", flaws{forgetsFees: true}, func(b *bank) *node {
			b.must(b.victim.Snapshot())
			b.victim.restart()
			return b.victim
		}, 0},
		{"a field lost by Restore of the leader's snapshot", flaws{forgetsFees: true}, func(b *bank) *node {
			b.isolate(b.victim)
			b.lead.apply("c", "d")
			b.must(b.lead.Snapshot())
			b.heal()
			return b.victim
		}, 0},
		{"a write from outside", flaws{}, func(b *bank) *node {
			b.accounts[b.victim].edit(func(b *book) { b.Balance++ })
			b.lead.apply("c")
			return b.victim
		}, interval},
		{"a skipped entry", flaws{}, func(b *bank) *node {
			b.accounts[b.victim].flaws.skips = "c"
			b.lead.apply("c", "d")
			return b.victim
		}, interval},
		{"a faulty leader", flaws{}, func(b *bank) *node {
			for n, a := range b.accounts {
				a.flaws.miscounts = func() bool { return n.State() == raft.Leader }
			}
			b.lead.apply("c")
			return b.lead
		}, interval},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b := &bank{accounts: map[*node]*account{}}
			bubble(t, options{latency: time.Millisecond, prepare: func(n *node) {
				own := tt.binary
				n.conf.TrailingLogs, n.conf.CompareInterval = 0, interval
				n.user = func(*journal) raft.FSM { b.accounts[n] = &account{flaws: &own}; return b.accounts[n] }
			}}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				b.cluster, b.lead, b.victim = c, lead, followers[0]
				lead.apply("a", "b")
				before := lead.compare()
				if len(before.Equal) != 1 || len(before.Missing) > 0 {
					t.Fatalf("before the fault: %+v", before)
				}
				wrong := tt.plant(b)
				deadline := time.Now().Add(tt.within + time.Minute)
				for _, n := range c.nodes {
					for got := n.Status().Comparison; got == nil || got.Index == before.Index; got = n.Status().Comparison {
						if time.Sleep(100 * time.Millisecond); time.Now().After(deadline) {
							t.Fatalf("%s has heard of no comparison", n.id)
						}
					}
					if got := n.Status().Comparison; !slices.Equal(got.Diverged, []raft.ServerID{wrong.id}) || len(got.Missing) > 0 {
						t.Errorf("%s reports %+v, want %s as the only diverged server", n.id, got, wrong.id)
					}
				}
				time.Sleep(time.Second)
				c.wantMarked(wrong)
				c.leaderOf(c.others(wrong)...)
			})
		})
	}
}
