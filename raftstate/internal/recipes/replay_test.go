package recipes

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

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

func exportState(out io.Writer, dir string) error {
	var last Schedule
	for step, err := range scheduler.Replay(dir) {
		if err != nil {
			return err
		}
		if step.MaybeUncommitted {
			slog.Warn("this may never have been committed", "index", step.Index, "command", step.Command)
		}
		last = step.State
	}
	return json.NewEncoder(out).Encode(last)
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
		var found, exported strings.Builder
		if err := errors.Join(errFirst, errSecond, r.Node.Shutdown(t.Context()), findDeletions(&found, dir, "backup"), exportState(&exported, dir)); err != nil {
			t.Fatal(err)
		}
		if got := found.String(); strings.Count(got, "\n") != 1 || !strings.HasSuffix(got, "Expire{Job:backup}, by a timer: true\n") {
			t.Errorf("the deletions are %q", got)
		}
		if got := exported.String(); got != `{"Jobs":{"report":"bob"}}`+"\n" {
			t.Errorf("the export is %q", got)
		}
	})
}
