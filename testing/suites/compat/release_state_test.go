package compat

import (
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
)

// These types are the service whose directories are in testdata/releases/states. They never change.
type (
	shelf struct {
		Items raftstate.Map[string, article]
	}
	article struct {
		Count  int64
		Weight float64
		IsNew  bool
		Since  time.Time
		Photo  []byte
		Tags   []string
		Size   [2]uint8
		Parts  raftstate.Map[int32, float32]
	}

	// stock stores an item, after a delay if it has one.
	stock struct {
		Name  string
		Item  article
		Delay time.Duration
	}
)

var (
	errStocked   = raftstate.NewRejection("stocked", "the item is on the shelf")
	shelfMachine = raftstate.New[shelf]("shelf", nil, raftstate.Commands{"stock": stock{}})
)

func (c stock) Apply(s *shelf, tx *raftstate.Tx) (int64, error) {
	if _, ok := s.Items.Get(c.Name); ok {
		return 0, errStocked
	}
	if c.Delay > 0 {
		tx.After(c.Name, c.Delay, stock{Name: c.Name, Item: c.Item})
	} else {
		s.Items.Set(c.Name, c.Item)
	}
	return int64(s.Items.Len()), nil
}

func releasedItem() article {
	it := article{Count: -7, Weight: math.Inf(1), IsNew: true, Since: time.Unix(1e9, 5).UTC(), Photo: []byte{0, 255}, Tags: []string{"ä\n\xff"}, Size: [2]uint8{1, 2}}
	it.Parts.Set(-1, 0.1)
	return it
}

// The current version opens the raftstate directory of each release, and its own. It finds the
// state, the keys and the timers, of which half are in a snapshot and half in the log.
func TestReleasedState(t *testing.T) {
	own := t.TempDir()
	runShelf(t, own, fillShelf)
	if *release != "" {
		must(t, os.MkdirAll("testdata/releases/states", 0o755))
		pack(t, own, filepath.Join("testdata/releases/states", *release+".zip"))
	}
	runShelf(t, own, checkShelf)
	files, err := filepath.Glob("testdata/releases/states/*.zip")
	must(t, err)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".zip"), func(t *testing.T) { runShelf(t, unpack(t, file), checkShelf) })
	}
}

// runShelf runs a server on dir in virtual time, which always starts at the same moment.
func runShelf(t *testing.T, dir string, use func(*testing.T, *raftstate.Replica[shelf])) {
	synctest.Test(t, func(t *testing.T) {
		_, transport := raft.NewInmemTransport("n1")
		r, err := shelfMachine.Open(raftnode.Config{ID: "n1", Dir: dir, Transport: transport, Logger: slog.New(slog.DiscardHandler)})
		must(t, err)
		defer func() { must(t, r.Node.Shutdown(t.Context())) }()
		use(t, r)
	})
}

// callShelf makes the calls for one half of the directory. Their keys make them repeatable.
func callShelf(t *testing.T, r *raftstate.Replica[shelf], name string, want int64) {
	now, later := stock{Name: name, Item: releasedItem()}, stock{Name: name + " later", Item: releasedItem(), Delay: time.Hour}
	for _, command := range []stock{now, later} {
		if got, err := raftstate.CallOnce(t.Context(), r, command.Name, 2*time.Hour, command); got != want || err != nil {
			t.Errorf("%s: got %d and the error %v, want %d", command.Name, got, err, want)
		}
	}
	if _, err := raftstate.CallOnce(t.Context(), r, name+" again", 2*time.Hour, now); !errors.Is(err, errStocked) {
		t.Errorf("%s: got the error %v, want %v", name, err, errStocked)
	}
}

func fillShelf(t *testing.T, r *raftstate.Replica[shelf]) {
	callShelf(t, r, "snapshot", 1)
	must(t, r.Node.Snapshot().Error())
	callShelf(t, r, "log", 2)
}

func checkShelf(t *testing.T, r *raftstate.Replica[shelf]) {
	callShelf(t, r, "snapshot", 1)
	callShelf(t, r, "log", 2)
	time.Sleep(90 * time.Minute)
	var want shelf
	for _, name := range []string{"snapshot", "snapshot later", "log", "log later"} {
		want.Items.Set(name, releasedItem())
	}
	if got, err := r.Read(t.Context()); err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got the state %v and the error %v, want %v", got, err, want)
	}
}
