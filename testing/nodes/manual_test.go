package nodes

//lint:file-ignore SA4006 The manual leaves out the handling of errors.

import (
	"context"
	"crypto/subtle"
	"crypto/tls"
	"errors"
	"log"
	"net/http"
	"os"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// This file has the manual's fragments of Go, which are only compiled.

// README.md
func _(ctx context.Context, command []byte) (any, error) {
	type counter struct{ raft.FSM }
	fsm := new(counter)
	node, err := raftnode.Open(raftnode.Config{
		Dir:       "data",
		Advertise: "kv1.example.com:7000",
		Join:      []string{"kv1.example.com:7000", "kv2.example.com:7000", "kv3.example.com:7000"},
		Secret:    os.Getenv("RAFT_SECRET"),
	}, fsm)

	result, _, err := node.Propose(ctx, command) // write, on any server
	_, err = node.ReadIndex(ctx)                 // fsm now has every write acknowledged before this call
	return result, err
}

// docs/concepts/writes-and-reads.md
func _(ctx context.Context, node *raftnode.Node, command []byte) any {
	result, _, err := node.Propose(ctx, command)
	switch {
	case err == nil:
		// Committed. result is what your FSM's Apply returned, which may be an error of your own.
	case errors.Is(err, raft.ErrNoEffect):
		// Not applied, and never will be. A retry is safe, on any server.
	default:
		// Unknown. The command may commit later, even after your next one.
	}
	return result
}

// docs/guides/certificates.md
func _(config *raftnode.Config) {
	config.ID = "n1"
	config.TLS = raftnode.TLSFiles("/etc/kv/server.pem", "/etc/kv/ca.crt")

	var last atomic.Pointer[tls.Config] // outlasts a failed renewal
	server := &http.Server{Addr: ":8000", TLSConfig: &tls.Config{
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			if loaded, err := config.TLS.Config(); err == nil {
				last.Store(loaded)
			}
			return last.Load(), nil
		},
	}}
	log.Fatal(server.ListenAndServeTLS("", ""))
}

// docs/guides/groups.md
func _(ctx context.Context, fsm raft.FSM, command []byte, secret string) (any, uint64, error) {
	host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: "data", Advertise: "a.example.com:7000", Secret: secret})
	node, err := host.Open("tenant-17", fsm, "a.example.com:7000", "b.example.com:7000", "c.example.com:7000")
	result, index, err := node.Propose(ctx, command)
	return result, index, err
}

// docs/guides/monitoring.md
func _(node *raftnode.Node, token string) {
	admin := &raftadmin.Handler{Raft: node.Raft, Authorize: func(r *http.Request) error {
		if subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+token)) != 1 {
			return errors.New("wrong token")
		}
		return nil
	}}
	http.Handle("GET /raft/", admin)
	http.Handle("POST /raft/", admin)
}

// docs/guides/state-machines.md
func _(ctx context.Context, node *raftnode.Node, sendReports func(context.Context, uint64)) error {
	type counter struct{ raft.ComparableFSM }
	var _ raft.ComparableFSM = (*counter)(nil)

	err := node.RunAsLeader(ctx, func(ctx context.Context, token uint64) {
		sendReports(ctx, token)
	})
	return err
}

// docs/guides/state-machines.md
func _(ctx context.Context, node *raftnode.Node, fsm *atomic.Int64, notify func(int64)) error {
	for {
		seen := node.AppliedIndex()
		notify(fsm.Load())
		if err := node.WaitApplied(ctx, seen+1); err != nil {
			return err
		}
	}
}

// docs/guides/upgrades.md
func _(ctx context.Context, node *raftnode.Node, config *raftnode.Config, newCommand []byte) error {
	config.Raft = raft.DefaultConfig()
	config.Raft.Version = 2

	if err := node.RequireVersion(ctx, 2); err != nil {
		return err // or fall back to an old command
	}
	_, _, err := node.Propose(ctx, newCommand)
	return err
}
