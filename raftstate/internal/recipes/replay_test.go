package recipes

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/testing/rafttest"
)

type (
	Schedule struct{ Jobs raftstate.Map[string, string] }
	Submit   struct{ Job, Owner string }
	Expire   struct{ Job string }
)

func (c Submit) Apply(s *Schedule, tx *raftstate.Tx) (struct{}, error) {
	s.Jobs.Set(c.Job, c.Owner)
	tx.After(c.Job, time.Hour, Expire{c.Job})
	return struct{}{}, nil
}

func (c Expire) Apply(s *Schedule, _ *raftstate.Tx) (struct{}, error) {
	s.Jobs.Delete(c.Job)
	return struct{}{}, nil
}

var scheduler = raftstate.New[Schedule]("scheduler", raftstate.Commands{"submit": Submit{}, "expire": Expire{}})

func findDeletions(out io.Writer, dir, job string) error {
	hadJob := false
	for step, err := range scheduler.Replay(dir) {
		if err != nil {
			return err
		}
		_, hasJob := step.State.Jobs.Get(job)
		if hadJob && !hasJob {
			fmt.Fprintf(out, "entry %d at %v: %T%+[3]v, by a timer: %v\n", step.Index, step.Time, step.Command, step.ByTimer)
		}
		hadJob = hasJob
	}
	return nil
}

func undo(fsm raft.FSM, dir string, backup io.Reader, bad uint64, repaired io.Writer) error {
	options := raftnode.ReplayOptions{Backup: backup, Skip: []uint64{bad}, Output: repaired}
	for step, err := range raftnode.Replay(raftnode.Config{Dir: dir}, fsm, options) {
		if err != nil {
			return err
		}
		fmt.Printf("%d %q: %v\n", step.Index, step.Command, step.Response)
	}
	return nil
}

func TestUndoRecipe(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		dir := t.TempDir()
		node, err := raftnode.Open(raftnode.Config{Dir: dir, Transport: rafttest.NewNetwork(1).Join("a"), Logger: slog.New(slog.DiscardHandler)}, new(rafttest.MockFSM))
		if err != nil {
			t.Fatal(err)
		}
		var backup, repaired bytes.Buffer
		_, _, errFirst := node.Propose(t.Context(), []byte("first"))
		errBackup := node.Backup(t.Context(), &backup)
		_, bad, errBad := node.Propose(t.Context(), []byte("bad"))
		_, _, errLast := node.Propose(t.Context(), []byte("last"))
		fsm := new(rafttest.MockFSM)
		if err := errors.Join(errFirst, errBackup, errBad, errLast, node.Shutdown(t.Context()), undo(fsm, dir, &backup, bad, &repaired)); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%s", fsm.Logs()); got != "[first last]" || repaired.Len() == 0 {
			t.Errorf("the FSM has %s, and the output %d bytes", got, repaired.Len())
		}
	})
}

func TestReplayRecipes(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		dir := t.TempDir()
		r, err := scheduler.Open(raftnode.Config{Dir: dir, Transport: rafttest.NewNetwork(1).Join("a"), Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		_, errFirst := raftstate.Call(t.Context(), r, Submit{"backup", "ann"})
		time.Sleep(2 * time.Hour)
		_, errSecond := raftstate.Call(t.Context(), r, Submit{"report", "bob"})
		var found strings.Builder
		if err := errors.Join(errFirst, errSecond, r.Node.Shutdown(t.Context()), findDeletions(&found, dir, "backup")); err != nil {
			t.Fatal(err)
		}
		if got := found.String(); strings.Count(got, "\n") != 1 || !strings.HasSuffix(got, "Expire{Job:backup}, by a timer: true\n") {
			t.Errorf("the deletions are %q", got)
		}
	})
}
