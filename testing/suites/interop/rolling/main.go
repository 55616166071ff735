// Rolling is the service that TestUpgradeLoop upgrades. It counts its commands in a ComparableFSM,
// and builds with the last release too.
//
// Usage: rolling ID DIR HTTP_ADDRESS RAFT_ADDRESS JOIN...
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// rows is the state. Its Restore loses half of it if LOSE_ROWS is set in the environment.
type rows struct{ atomic.Int64 }

func (r *rows) Apply(*raft.Log) any { r.Add(1); return nil }

func (r *rows) Snapshot() (raft.FSMSnapshot, error) {
	n := r.Load()
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := fmt.Fprint(w, n); return err }), nil
}

func (r *rows) Restore(from io.ReadCloser) error {
	var n int64
	_, err := fmt.Fscan(from, &n)
	if os.Getenv("LOSE_ROWS") != "" {
		n /= 2
	}
	r.Store(n)
	return err
}

// Digest is slow, so that a loop which does not await the comparison gets ahead of it.
func (r *rows) Digest() (string, func(context.Context) ([]byte, error)) {
	sum := fmt.Append(nil, r.Load())
	return "rows", func(ctx context.Context) ([]byte, error) {
		select {
		case <-time.After(2 * time.Second):
		case <-ctx.Done():
		}
		return sum, ctx.Err()
	}
}

func main() {
	go func() { _, _ = io.Copy(io.Discard, os.Stdin); os.Exit(1) }() // The test has died.
	stopping, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	fsm := new(rows)
	node, err := raftnode.Open(raftnode.Config{ID: os.Args[1], Dir: os.Args[2], Advertise: os.Args[4], Join: os.Args[5:]}, fsm)
	if err != nil {
		log.Fatal(err)
	}
	serve := func(w http.ResponseWriter, r *http.Request) {
		var err error
		switch r.URL.Path {
		case "/write":
			_, _, err = node.Propose(r.Context(), []byte("row"))
		case "/snapshot":
			err = node.Snapshot().Error()
		default:
			_, err = node.ReadIndex(r.Context())
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprint(w, fsm.Load())
	}
	go func() { log.Fatal(http.ListenAndServe(os.Args[3], http.HandlerFunc(serve))) }()
	<-stopping.Done()
	if err := node.Shutdown(context.Background()); err != nil {
		log.Print(err)
	}
}
