package compat

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/sharedlog"
	"github.com/hashicorp/raft/internal/testkit/pipenet"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// releasedGroup describes one group of a host in testdata/releases/hosts.
type releasedGroup struct {
	dir       string // the name of the group's directory
	words     int    // the number of commands that the group has applied
	snapshots []int  // the number of words in each snapshot, newest first
}

// releasedGroups are the Raft groups, by name, in each raftgroups.Host directory that was saved
// from a release. Each host also had the group removedGroup, which was removed before the directory
// was saved.
var releasedGroups = map[string]releasedGroup{
	"empty":       {dir: "empty"},
	"log-only":    {dir: "log-only", words: 7},
	"orders":      {dir: "orders", words: 40, snapshots: []int{30, 20}},
	"Tenant/ä 17": {dir: "%54enant%2f%c3%a4%2017", words: 25, snapshots: []int{25}},
}

const (
	removedGroup     = "removed"
	hostTrailingLogs = 15
)

// The current version opens the directory of a raftgroups.Host from each release, and finds all
// groups, entries, votes and snapshots. In every group the host becomes leader with the full state.
// The same holds after the current version has itself written to the shared log.
func TestReleasedHost(t *testing.T) {
	if *release != "" {
		dir := t.TempDir()
		runHost(t, dir, fillHost)
		pack(t, dir, filepath.Join("testdata/releases/hosts", *release+".zip"))
	}
	files, err := filepath.Glob("testdata/releases/hosts/*.zip")
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d release files, error %v", len(files), err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".zip"), func(t *testing.T) {
			dir := unpack(t, file)
			checkHostFiles(t, dir)
			for turn := range 2 {
				runHost(t, dir, func(t *testing.T, host *raftgroups.Host) {
					checkGroupNames(t, host.Groups())
					for name, group := range releasedGroups {
						node, list := leadGroup(t, host, name)
						if got, want := list.String(), groupWords(name, 1, group.words+turn); got != want {
							t.Errorf("start %d: the state of %q is %q, want %q", turn+1, name, got, want)
						}
						must(t, node.Apply([]byte(groupWord(name, group.words+turn+1)), 0).Error())
					}
				})
			}
		})
	}
}

// groupWord returns the nth command of a group. No two groups have the same command.
func groupWord(group string, n int) string { return fmt.Sprint("word ", n, " of ", group) }

// groupWords returns a group's commands with the numbers first through last, in the format that a
// wordList prints.
func groupWords(group string, first, last int) string {
	var words []string
	for n := first; n <= last; n++ {
		words = append(words, groupWord(group, n))
	}
	return strings.Join(words, "\n")
}

// runHost starts a host on the data in dir, calls the function use, and then stops the host. It
// runs in virtual time.
func runHost(t *testing.T, dir string, use func(*testing.T, *raftgroups.Host)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		host, err := raftgroups.Open(raftgroups.Config{
			ID: "n1", Dir: dir, Logger: slog.New(slog.DiscardHandler),
			Stream: new(pipenet.Network[raft.ServerAddress]).Listen("n1.example:7000"),
			Tune:   func(_ string, conf *raft.Config) { conf.TrailingLogs = hostTrailingLogs },
		})
		must(t, err)
		defer func() { must(t, host.Close(t.Context())) }()
		use(t, host)
	})
}

// leadGroup opens a group whose only member is this host, and waits until the group has applied its
// whole log.
func leadGroup(t *testing.T, host *raftgroups.Host, name string, join ...string) (*raftnode.Node, *wordList) {
	t.Helper()
	list := new(wordList)
	node, err := host.Open(name, list, join...)
	must(t, err)
	select {
	case <-node.LeaderCh():
	case <-time.After(time.Minute):
		t.Fatalf("group %q has no leader", name)
	}
	must(t, node.Barrier(0).Error())
	return node, list
}

// fillHost creates the releasedGroups on a new host. The groups write in turns, so their entries
// alternate in the shared log.
func fillHost(t *testing.T, host *raftgroups.Host) {
	groups := maps.Clone(releasedGroups)
	groups[removedGroup] = releasedGroup{words: 10, snapshots: []int{5}}
	most := 0
	for name, group := range groups {
		leadGroup(t, host, name, host.Address())
		most = max(most, group.words)
	}
	for n := 1; n <= most; n++ {
		for name, group := range groups {
			if n <= group.words {
				must(t, host.Node(name).Apply([]byte(groupWord(name, n)), 0).Error())
			}
			if slices.Contains(group.snapshots, n) {
				must(t, host.Node(name).Snapshot().Error())
			}
		}
	}
	must(t, host.Node(removedGroup).Shutdown(t.Context()))
	must(t, host.Remove(removedGroup))
}

func checkGroupNames(t *testing.T, got []string) {
	t.Helper()
	if want := slices.Sorted(maps.Keys(releasedGroups)); !slices.Equal(got, want) {
		t.Fatalf("the groups are %q, want %q", got, want)
	}
}

// checkHostFiles reads every entry, vote and snapshot of a host. Starting the host would not check
// them all, because each group reads only its newest snapshot and the entries after it.
func checkHostFiles(t *testing.T, dir string) {
	t.Helper()
	log, err := sharedlog.Open(filepath.Join(dir, "shared"), sharedlog.Options{ReadOnly: true})
	must(t, err)
	defer log.Close()
	checkGroupNames(t, log.Groups())
	for name, group := range releasedGroups {
		store, err := log.Store(name)
		must(t, err)
		checkGroupLog(t, store, name, group)
		checkGroupSnapshots(t, filepath.Join(dir, "groups", group.dir), name, group)
	}
}

func checkGroupLog(t *testing.T, store *sharedlog.Store, name string, group releasedGroup) {
	t.Helper()
	first, err := store.FirstIndex()
	must(t, err)
	last, err := store.LastIndex()
	must(t, err)
	var list wordList
	var lastTerm uint64
	must(t, store.ReadLogs(first, last, func(l *raft.Log) bool {
		if lastTerm = l.Term; l.Type == raft.LogCommand {
			list.Apply(l)
		}
		return true
	}))
	firstWord := 1
	if len(group.snapshots) > 0 {
		firstWord = group.snapshots[0] - hostTrailingLogs + 1
	}
	if got, want := list.String(), groupWords(name, firstWord, group.words); got != want {
		t.Errorf("entries %d to %d of %q have %q, want %q", first, last, name, got, want)
	}
	for _, key := range []string{"CurrentTerm", "LastVoteTerm"} {
		if term, err := store.GetUint64([]byte(key)); err != nil || term != lastTerm {
			t.Errorf("%s of %q is %d with error %v, want %d", key, name, term, err, lastTerm)
		}
	}
	if vote, err := store.Get([]byte("LastVoteCand")); err != nil || string(vote) != "n1.example:7000" {
		t.Errorf("the vote of %q is %q with error %v, want the host's address", name, vote, err)
	}
}

func checkGroupSnapshots(t *testing.T, dir, name string, group releasedGroup) {
	t.Helper()
	snapshots, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, hclog.NewNullLogger())
	must(t, err)
	metas, err := snapshots.List()
	if err != nil || len(metas) != len(group.snapshots) {
		t.Fatalf("%q has %d snapshots with error %v, want %d", name, len(metas), err, len(group.snapshots))
	}
	members := []raft.Server{{Suffrage: raft.Voter, ID: "n1", Address: "n1.example:7000"}}
	for i, meta := range metas {
		_, r, err := snapshots.Open(meta.ID)
		must(t, err)
		state, err := io.ReadAll(r)
		must(t, errors.Join(err, r.Close()))
		if want := groupWords(name, 1, group.snapshots[i]); string(state) != want {
			t.Errorf("snapshot %s of %q has %q, want %q", meta.ID, name, state, want)
		}
		if !slices.Equal(meta.Configuration.Servers, members) {
			t.Errorf("snapshot %s of %q has the members %v, want %v", meta.ID, name, meta.Configuration.Servers, members)
		}
	}
}
