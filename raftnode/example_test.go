package raftnode_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"os"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// counter is a state machine that adds up numbers. Apply must give the same result on every server.
type counter struct{ sum int }

func (c *counter) Apply(l *raft.Log) any {
	var n int
	if _, err := fmt.Sscan(string(l.Data), &n); err != nil {
		return err
	}
	c.sum += n
	return c.sum
}

// Snapshot copies the sum, so that the snapshot can be written while later commands are applied.
func (c *counter) Snapshot() (raft.FSMSnapshot, error) {
	sum := c.sum
	return raft.SnapshotFunc(func(w io.Writer) error {
		_, err := fmt.Fprint(w, sum)
		return err
	}), nil
}

func (c *counter) Restore(r io.ReadCloser) error {
	defer r.Close()
	_, err := fmt.Fscan(r, &c.sum)
	return err
}

// This example runs a replicated service on one server. To run it on several servers, set Advertise
// and Join; nothing else changes.
func Example() {
	dir, err := os.MkdirTemp("", "counter")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := raftnode.Open(raftnode.Config{Dir: dir, Logger: slog.New(slog.DiscardHandler)}, new(counter))
	if err != nil {
		log.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	for _, n := range []string{"1", "2", "39"} {
		sum, _, err := node.Propose(ctx, []byte(n))
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(sum)
	}
	if err := node.Shutdown(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// 1
	// 3
	// 42
}

// Each of three servers runs this code, with its own address in Advertise.
func Example_cluster() {
	ctx, command := context.Background(), []byte("1")
	fsm := new(counter)
	node, err := raftnode.Open(raftnode.Config{
		Dir:       "data",
		Advertise: "kv1.example.com:7000",
		Join:      []string{"kv1.example.com:7000", "kv2.example.com:7000", "kv3.example.com:7000"},
	}, fsm)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Shutdown(ctx)

	result, _, err := node.Propose(ctx, command)
	fmt.Println(result, err)

	// Once ReadIndex has succeeded, fsm has every write that was acknowledged before the call.
	_, err = node.ReadIndex(ctx)
	fmt.Println(err)
}
