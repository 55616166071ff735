package raft_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"time"

	"github.com/hashicorp/raft"
)

// Three servers form a cluster from one list of addresses. Real servers would each run in a process
// of their own, with stores on disk.
func ExampleJoinCluster() {
	var transports []raft.Transport
	var addresses []raft.ServerAddress
	for range 3 {
		trans, err := raft.NewTCPTransport("127.0.0.1:0", nil, 3, 10*time.Second, io.Discard)
		if err != nil {
			log.Fatal(err)
		}
		transports, addresses = append(transports, trans), append(addresses, trans.LocalAddr())
	}

	var servers []*raft.Raft
	for i, trans := range transports {
		conf := raft.DefaultConfig()
		conf.LocalID, conf.LogOutput = raft.ServerID(fmt.Sprint("n", i+1)), io.Discard
		store, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		// Every server makes this call at every start.
		if err := raft.JoinCluster(conf, store, store, snapshots, trans, addresses); err != nil {
			log.Fatal(err)
		}
		r, err := raft.NewRaft(conf, &kv{}, store, store, snapshots, trans)
		if err != nil {
			log.Fatal(err)
		}
		defer func() { _ = r.Shutdown().Error() }()
		servers = append(servers, r)
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := servers[0].ReadIndex(ctx); err != nil { // The call waits for a leader.
		log.Fatal(err)
	}
	fmt.Println("members:", len(servers[0].Status().Members))
	// Output: members: 3
}

// A write works on any server, and its error says whether it may be repeated.
func ExampleRaft_Propose() {
	set := func(ctx context.Context, r *raft.Raft, key, value string) {
		response, index, err := r.Propose(ctx, []byte(key+"="+value))
		switch {
		case err == nil:
			fmt.Println("entry", index, "is applied, and the FSM has returned", response)
		case errors.Is(err, raft.ErrNoEffect):
			fmt.Println("nothing was written, so a retry is safe:", err)
		default:
			fmt.Println("the command may still be applied:", err)
		}
	}
	_ = set
}

// A read after ReadIndex sees every write that was acknowledged before the call, on any server.
func ExampleRaft_ReadIndex() {
	get := func(ctx context.Context, r *raft.Raft, state *kv, key string) (string, error) {
		if _, err := r.ReadIndex(ctx); err != nil {
			return "", err
		}
		return state.Get(key), nil // Get takes a lock, because Apply keeps running.
	}
	_ = get
}
