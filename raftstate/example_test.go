package raftstate_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
)

type State struct{ N int64 }
type Add struct{ N int64 }

func (c Add) Apply(s *State, _ *raftstate.Tx) (int64, error) {
	s.N += c.N
	return s.N, nil
}

var counter = raftstate.New[State]("counter", raftstate.Commands{"add": Add{}})

// This is a counter on one server. For three servers, set Advertise and Join in the configuration.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "counter")
	check(err)
	defer os.RemoveAll(dir)

	replica, err := counter.Open(raftnode.Config{Dir: dir})
	check(err)
	defer replica.Node.Shutdown(ctx)
	n, err := raftstate.Call(ctx, replica, Add{N: 2})
	check(err)
	state, err := replica.Read(ctx)
	check(err)
	fmt.Println(n, state.N)
	// Output: 2 2
}

// A client repeats its request, because it has missed the answer.
func ExampleCallOnce() {
	ctx := context.Background()
	replica := openInMemory(counter)
	defer replica.Node.Shutdown(ctx)

	for range 2 {
		fmt.Println(raftstate.CallOnce(ctx, replica, "request 17", time.Hour, Add{N: 5}))
	}
	_, err := raftstate.CallOnce(ctx, replica, "request 17", time.Hour, Add{N: 6})
	fmt.Println(errors.Is(err, raftstate.ErrKeyReused))
	// Output:
	// 5 <nil>
	// 5 <nil>
	// true
}

// AddLater adds after a delay.
type AddLater struct {
	Name  string
	Delay time.Duration
	N     int64
}

func (c AddLater) Apply(_ *State, tx *raftstate.Tx) (struct{}, error) {
	tx.After(c.Name, c.Delay, Add{N: c.N})
	return struct{}{}, nil
}

// Version 1 of the counter adds a command that sets a timer. Wait sees the timers fire.
func ExampleTx_After() {
	ctx := context.Background()
	replica := openInMemory(raftstate.New[State]("counter",
		raftstate.Commands{"add": Add{}},
		raftstate.Commands{"add-later": AddLater{}},
	))
	defer replica.Node.Shutdown(ctx)

	for _, name := range []string{"rent", "gas"} {
		_, err := raftstate.Call(ctx, replica, AddLater{Name: name, Delay: 10 * time.Millisecond, N: 50})
		check(err)
	}
	fmt.Println(replica.Wait(ctx, func(s State) bool { return s.N >= 100 }))
	// Output: {100} <nil>
}

// A counter runs as one group of a host.
func ExampleMachine_Start() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "host")
	check(err)
	defer os.RemoveAll(dir)
	host, err := raftgroups.Open(raftgroups.Config{
		ID: "a", Dir: dir, Listen: "127.0.0.1:0",
		Tune: func(_ string, conf *raft.Config) { conf.Version = counter.Version() },
	})
	check(err)
	defer host.Close(ctx)

	replica, err := counter.Start(slog.With("group", "visits"), func(fsm raft.FSM) (*raftnode.Node, error) {
		return host.Open("visits", fsm, host.Address())
	})
	check(err)
	fmt.Println(raftstate.Call(ctx, replica, Add{N: 1}))
	// Output: 1 <nil>
}

func ExampleMap() {
	type account struct{ Balance int64 }
	var accounts raftstate.Map[string, account]
	accounts.Set("bob", account{Balance: 5})
	accounts.Set("ann", account{Balance: 7})
	before := accounts

	ann, _ := accounts.Get("ann")
	ann.Balance++
	accounts.Set("ann", ann) // Get has returned a copy.

	for name, account := range accounts.All() {
		fmt.Println(name, account.Balance)
	}
	fmt.Println(before)
	// Output:
	// ann 8
	// bob 5
	// map[ann:{7} bob:{5}]
}

func ExampleMap_Backward() {
	var events raftstate.Map[int64, string]
	events.Set(10, "ordered")
	events.Set(20, "paid")
	for at, event := range events.Backward() {
		fmt.Println(at, event)
	}
	// Output:
	// 20 paid
	// 10 ordered
}

// The loop lists the events up to a time, the newest first.
func ExampleMap_BackwardFrom() {
	var events raftstate.Map[int64, string]
	events.Set(10, "ordered")
	events.Set(20, "paid")
	events.Set(30, "shipped")
	for at, event := range events.BackwardFrom(25) {
		fmt.Println(at, event)
	}
	// Output:
	// 20 paid
	// 10 ordered
}

// A status page prefers a stale state to none.
func ExampleReplica_Local() {
	ctx := context.Background()
	replica := openInMemory(counter)
	_, err := raftstate.Call(ctx, replica, Add{N: 2})
	check(err)
	check(replica.Node.Shutdown(ctx))

	if _, err := replica.Read(ctx); err != nil {
		fmt.Println("last known:", replica.Local().N)
	}
	// Output: last known: 2
}

// A tool looks into a backup. It would usually open a file that raftctl backup has written.
func ExampleMachine_ReadState() {
	ctx := context.Background()
	replica := openInMemory(counter)
	_, err := raftstate.Call(ctx, replica, Add{N: 2})
	check(err)
	var backup bytes.Buffer
	check(replica.Node.Backup(ctx, &backup))
	check(replica.Node.Shutdown(ctx))

	fmt.Println(counter.ReadState(&backup))
	// Output: {2} <nil>
}

// openInMemory starts a server that needs no files and no port. Short timeouts let it lead at once.
func openInMemory[S any](m *raftstate.Machine[S]) *raftstate.Replica[S] {
	conf, short := raft.DefaultConfig(), 50*time.Millisecond
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = short, short, short
	_, transport := raft.NewInmemTransport("")
	replica, err := m.Open(raftnode.Config{
		Raft:      conf,
		Transport: transport,
		Store:     raftnode.Store{Log: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()},
		Logger:    slog.New(slog.DiscardHandler),
	})
	check(err)
	return replica
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
