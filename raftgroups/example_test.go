package raftgroups_test

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/testing/rafttest"
)

// One host runs two groups, each with its own state machine. To replicate a group, open it on each
// of its hosts with the addresses of them all.
func Example() {
	dir, err := os.MkdirTemp("", "example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: dir, Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		log.Fatal(err)
	}
	defer host.Close(ctx)

	for _, group := range []string{"tenant-1", "tenant-2"} {
		node, err := host.Open(group, new(rafttest.MockFSM), host.Address())
		if err != nil {
			log.Fatal(err)
		}
		if _, _, err := node.Propose(ctx, []byte("color=green")); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(host.Groups())
	// Output: [tenant-1 tenant-2]
}
