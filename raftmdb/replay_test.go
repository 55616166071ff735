//go:build cgo

package raftmdb

import (
	"io"
	"maps"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// countingFSM keeps the snapshot that it has got, and counts the commands since.
type countingFSM struct {
	raft.FSM
	restored []byte
	commands int
}

func (f *countingFSM) Apply(*raft.Log) any { f.commands++; return nil }

func (f *countingFSM) Restore(r io.ReadCloser) (err error) {
	f.restored, err = io.ReadAll(r)
	return err
}

func TestReplayFindsTheLogAndChangesNoFile(t *testing.T) {
	dir := serverFiles(t, 60, 50)
	before, fsm := filesIn(t, dir), new(countingFSM)
	for _, err := range raftnode.Replay(raftnode.Config{Dir: dir}, fsm, raftnode.ReplayOptions{Skip: []uint64{70}}) {
		must(t, err)
	}
	if string(fsm.restored) != "the state" || fsm.commands != 39 {
		t.Errorf("the FSM has got the snapshot %q and %d commands, want 39", fsm.restored, fsm.commands)
	}
	if !maps.Equal(before, filesIn(t, dir)) {
		t.Error("the replay has changed the files")
	}
}
