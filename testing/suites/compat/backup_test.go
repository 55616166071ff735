package compat

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"testing"

	"github.com/hashicorp/go-hclog"
	snapshot "github.com/hashicorp/raft-snapshot"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This library and raft-snapshot can restore each other's archives, although this library's have
// more metadata.
func TestBackupsOfRaftSnapshot(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	fsm := new(rafttest.MockFSM)
	node, err := raftnode.Open(raftnode.Config{Dir: t.TempDir(), Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)}, fsm)
	check(err)
	defer node.Shutdown(t.Context())
	propose := func(command string) error {
		_, _, err := node.Propose(t.Context(), []byte(command))
		return err
	}
	var ours, theirs bytes.Buffer
	check(errors.Join(propose("a"), node.Backup(t.Context(), &ours)))
	check(errors.Join(propose("b"), snapshot.Write(hclog.NewNullLogger(), node.Raft, nil, &theirs)))

	check(snapshot.Restore(hclog.NewNullLogger(), &ours, node.Raft))
	if got := fmt.Sprintf("%s", fsm.Logs()); got != "[a]" {
		t.Errorf("raft-snapshot has restored %s, want [a]", got)
	}
	check(node.RestoreBackup(t.Context(), &theirs))
	if got := fmt.Sprintf("%s", fsm.Logs()); got != "[a b]" {
		t.Errorf("RestoreBackup has restored %s, want [a b]", got)
	}
}
