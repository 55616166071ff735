package raftgroups_test

import (
	"log/slog"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/raftgroups"
)

// A child process that starts while the host runs does not keep its directory locked.
func TestHostReopensBesideAChildProcess(t *testing.T) {
	config := raftgroups.Config{ID: "a", Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}
	// Each start takes another port, which the child would keep on macOS.
	for _, config.Advertise = range child.FreeAddrs(t, 2) {
		host, err := raftgroups.Open(config)
		if err != nil {
			t.Fatal(err)
		}
		child.Inherit(t)
		if err := host.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
