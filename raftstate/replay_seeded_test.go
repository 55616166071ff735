package raftstate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// A diskCluster is three servers on directories, in virtual time.
type diskCluster[S any] struct {
	t           *testing.T
	machine     *Machine[S]
	network     *rafttest.Network
	names, dirs []string
	replicas    [3]*Replica[S]
}

func startOnDisk[S any](t *testing.T, m *Machine[S]) *diskCluster[S] {
	c := &diskCluster[S]{t: t, machine: m, network: rafttest.NewNetwork(1), names: []string{"a", "b", "c"}, dirs: []string{t.TempDir(), t.TempDir(), t.TempDir()}}
	t.Cleanup(func() {
		c.stop()
		time.Sleep(time.Minute) // Requests that the network holds run out.
	})
	c.start()
	return c
}

func (c *diskCluster[S]) config(i int) raftnode.Config {
	conf := raft.DefaultConfig()
	conf.TrailingLogs = 60
	return raftnode.Config{Dir: c.dirs[i], ID: c.names[i], Join: c.names, Transport: c.network.Join(raft.ServerAddress(c.names[i])), Raft: conf, Logger: discard}
}

// start starts all servers, and waits until they are up to date.
func (c *diskCluster[S]) start() {
	for i := range c.replicas {
		var err error
		c.replicas[i], err = c.machine.Open(c.config(i))
		must(c.t, err)
	}
	c.catchUp()
}

func (c *diskCluster[S]) catchUp() {
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Minute)
	defer cancel()
	for _, r := range c.replicas {
		_, err := r.Read(ctx)
		must(c.t, err)
	}
}

// stop stops all servers, without a transfer of the leadership.
func (c *diskCluster[S]) stop() {
	for _, r := range c.replicas {
		must(c.t, errors.Join(r.Node.Raft.Shutdown().Error(), r.Node.Shutdown(context.Background())))
	}
}

func (c *diskCluster[S]) leader() int {
	return slices.IndexFunc(c.replicas[:], func(r *Replica[S]) bool { return r.Node.State() == raft.Leader })
}

type (
	shelf struct {
		Rows    Map[string, uint64]
		Expired []string // The latest rows that timers and leases have ended.
	}

	// shelve adds a row, which a timer or a lease ends, or deletes one that is there.
	shelve struct {
		ID      uint64
		Keys    []string
		TTL     time.Duration
		IsLease bool
	}
	expire struct{ Key string }

	receipt struct {
		Index uint64
		Time  time.Time
		Rows  int64
	}
)

var (
	errShelfFull = NewRejection("full", "the shelf is full")
	shelfMachine = New[shelf]("shelf", Commands{"shelve": shelve{}, "expire": expire{}})
)

func (c shelve) Apply(s *shelf, tx *Tx) (receipt, error) {
	key := c.Keys[0]
	clear(c.Keys) // A command may change its own copy.
	switch _, isThere := s.Rows.Get(key); {
	case isThere:
		s.Rows.Delete(key)
		tx.Cancel(key)
	case s.Rows.Len() >= 3:
		return receipt{}, fmt.Errorf("at %d: %w", tx.Index, errShelfFull)
	case c.IsLease:
		s.Rows.Set(key, c.ID)
		tx.Lease(key, c.TTL, expire{key})
	default:
		s.Rows.Set(key, c.ID)
		tx.After(key, c.TTL, expire{key})
	}
	return receipt{tx.Index, tx.Time, int64(s.Rows.Len())}, nil
}

func (c expire) Apply(s *shelf, _ *Tx) (struct{}, error) {
	s.Rows.Delete(c.Key)
	s.Expired = append(s.Expired[max(len(s.Expired)-9, 0):], c.Key)
	return struct{}{}, nil
}

// A shelfCall is what a caller has sent and got.
type shelfCall struct {
	command shelve
	result  any
	err     error
	repeats int
}

// Each round has snapshots, calls, timers and leases, and then stops the servers. A replay of each
// directory must give every call of the round as its caller saw it, and the server's last state.
func TestReplayGivesWhatCallersSaw(t *testing.T) {
	for seed := range need.Size[uint64](1, 8) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rafttest.Synctest(t, func(t *testing.T) {
				c, rng := startOnDisk(t, shelfMachine), rand.New(rand.NewPCG(seed, 0))
				var backup bytes.Buffer
				seen := map[string]bool{}
				for _, event := range []string{"backup", "restart", "restart", "restore", "restart", "recovery", "restart"} {
					switch event {
					case "restore":
						c.start()
						must(t, c.replicas[c.leader()].Node.RestoreBackup(t.Context(), &backup))
					case "recovery":
						recoverShelf(t, c, rng.IntN(3))
						c.start()
					case "restart":
						c.start()
					}
					calls := map[uint64]shelfCall{}
					for range 2 {
						c.catchUp()
						for _, r := range c.replicas {
							if err := r.Node.Snapshot().Error(); !errors.Is(err, raft.ErrNothingNewToSnapshot) {
								must(t, err)
							}
						}
						callShelf(t, c, rng, calls)
					}
					if event == "backup" {
						must(t, c.replicas[0].Node.Backup(t.Context(), &backup))
					}
					c.catchUp()
					c.stop()
					for i := range c.replicas {
						checkShelf(t, c, i, calls, seen)
					}
				}
				same(t, seen, map[string]bool{"whole log": true, "snapshot": true, "timer": true, "lease": true, "rejection": true, "repetition": true})
			})
		})
	}
}

// callShelf makes random calls on random servers, and adds them to calls.
func callShelf(t *testing.T, c *diskCluster[shelf], rng *rand.Rand, calls map[uint64]shelfCall) {
	for range 8 {
		key := rng.IntN(8)
		call := shelfCall{command: shelve{rng.Uint64(), []string{fmt.Sprint(key)}, time.Duration(1+rng.IntN(5)) * time.Second, key%2 == 1}}
		if rng.IntN(3) > 0 {
			call.result, call.err = Call(t.Context(), c.replicas[rng.IntN(3)], call.command)
		} else {
			call.repeats = 1
			for range 2 {
				call.result, call.err = CallOnce(t.Context(), c.replicas[rng.IntN(3)], fmt.Sprint(call.command.ID), time.Second, call.command)
			}
		}
		if call.err != nil {
			matches(t, call.err, []error{errShelfFull})
			call.result = nil
		}
		calls[call.command.ID] = call
		time.Sleep(time.Duration(rng.IntN(600)) * time.Millisecond)
	}
}

// checkShelf compares the replay of a stopped server with calls, and with that server's last state.
// It notes in seen which kinds of steps there were.
func checkShelf(t *testing.T, c *diskCluster[shelf], server int, calls map[uint64]shelfCall, seen map[string]bool) {
	steps, err := replayAll(t, shelfMachine, c.dirs[server])
	must(t, err)
	seen[map[bool]string{true: "whole log", false: "snapshot"}[steps[0].Index == 0]] = true
	applied, found := c.replicas[server].fsm.published.Load(), map[uint64]int{}
	var state shelf
	for _, step := range steps {
		if step.Index <= applied.Index {
			state = step.State
		}
		switch command := step.Command.(type) {
		case expire:
			same(t, step.ByTimer, true)
			seen[[]string{"timer", "lease"}[command.Key[0]%2]] = true
		case shelve:
			call, isOfRound := calls[command.ID]
			if !isOfRound {
				continue
			}
			same(t, []any{command, step.Result, step.Err, step.ByTimer, step.Repeated}, []any{call.command, call.result, call.err, false, found[command.ID] > 0})
			if r, ok := step.Result.(receipt); ok && !step.Repeated {
				same(t, receipt{step.Index, step.Time, int64(step.State.Rows.Len())}, r)
			}
			found[command.ID]++
			seen["rejection"], seen["repetition"] = seen["rejection"] || step.Err != nil, seen["repetition"] || step.Repeated
		}
	}
	for id, call := range calls {
		same(t, found[id], 1+call.repeats)
	}
	same(t, fmt.Sprint(state), fmt.Sprint(applied.State))
}

// recoverShelf recovers one server, which must keep the replay's last state, and empties the others.
func recoverShelf(t *testing.T, c *diskCluster[shelf], survivor int) {
	lastState := func() string {
		steps, err := replayAll(t, shelfMachine, c.dirs[survivor])
		must(t, err)
		return fmt.Sprint(steps[len(steps)-1].State)
	}
	exported := lastState()
	must(t, raftnode.Recover(c.config(survivor), nil))
	same(t, lastState(), exported)

	r, err := shelfMachine.Open(c.config(survivor)) // The first start replaces the log by a snapshot.
	must(t, err)
	must(t, r.Node.Shutdown(t.Context()))
	same(t, fmt.Sprint(r.fsm.published.Load().State), exported)
	same(t, lastState(), exported)
	for i := range c.dirs {
		if i != survivor {
			c.dirs[i] = t.TempDir()
		}
	}
}
