package raft

import (
	"errors"
	"io"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// persistFunc is an FSMSnapshot that handles its sink itself.
type persistFunc func(SnapshotSink) error

func (f persistFunc) Persist(sink SnapshotSink) error { return f(sink) }
func (persistFunc) Release()                          {}

func listedIndexes(t *testing.T, snaps SnapshotStore) (indexes []uint64) {
	t.Helper()
	list, err := snaps.List()
	must(t, err)
	for _, meta := range list {
		indexes = append(indexes, meta.Index)
	}
	return indexes
}

func persistAt(t *testing.T, snaps SnapshotStore, index uint64, wrap func(SnapshotSink) SnapshotSink, persist persistFunc) error {
	t.Helper()
	_, trans := NewInmemTransport("a")
	sink, err := createSnapshot(snaps, entryID{index, 1}, configEntry{}, trans)
	must(t, err)
	if wrap != nil {
		sink = wrap(sink)
	}
	return persistTo(sink, persist, snaps, entryID{index, 1}, func(id string) { t.Errorf("the store has kept %s", id) })
}

// A store that retains one snapshot keeps the old one until Persist has succeeded, although the new
// one is listed and readable as soon as Persist has closed its sink.
func TestOwnStoresWaitForPersist(t *testing.T) {
	file := func(t *testing.T) SnapshotStore { return openSnapshots(t, t.TempDir(), 1) }
	for kind, store := range map[string]struct {
		open func(*testing.T) SnapshotStore
		wrap func(SnapshotSink) SnapshotSink
	}{
		"files":    {open: file},
		"memory":   {open: func(*testing.T) SnapshotStore { return NewInmemSnapshotStore() }},
		"embedded": {file, func(s SnapshotSink) SnapshotSink { return struct{ *FileSnapshotSink }{s.(*FileSnapshotSink)} }},
	} {
		for name, tt := range map[string]struct {
			end  func() error
			want uint64
		}{
			"succeeds": {func() error { return nil }, 2},
			"fails":    {func() error { return errors.New("no database") }, 1},
			"panics":   {func() error { panic("a bug") }, 1},
		} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				snaps := store.open(t)
				must(t, persistAt(t, snaps, 1, store.wrap, SnapshotSink.Close))
				defer func() {
					if panicked := recover() != nil; panicked != (name == "panics") {
						t.Errorf("panicked: %v", panicked)
					}
					list, _ := snaps.List()
					if len(list) != 1 || list[0].Index != tt.want || snaps.(markingStore).isMarked(list[0].ID) {
						t.Errorf("the store has %v, want only an unmarked snapshot at %d", listedIndexes(t, snaps), tt.want)
					}
				}()
				_ = persistAt(t, snaps, 2, store.wrap, func(sink SnapshotSink) error {
					io.WriteString(sink, "state")
					must(t, sink.Close())
					if files, ok := snaps.(*FileSnapshotStore); ok {
						must(t, files.ReapSnapshots())
					}
					_, state, err := snaps.Open(sink.ID())
					must(t, err)
					data, _ := io.ReadAll(state)
					if state.Close(); string(data) != "state" || !slices.Equal(listedIndexes(t, snaps), []uint64{2, 1}) {
						t.Errorf("after Close the snapshot has %q, and the store has %v", data, listedIndexes(t, snaps))
					}
					return tt.end()
				})
			})
		}
	}
}

// Whatever a loss of power keeps, a closed snapshot is there, and it is marked exactly until Persist
// has returned.
func TestMarkSurvivesACrash(t *testing.T) {
	disk := crashtest.NewDisk()
	open := func(disk *crashtest.Disk) *FileSnapshotStore {
		s, err := openFileSnapshotStore(disk, "/data", 1, hclog.NewNullLogger())
		must(t, err)
		return s
	}
	check := func(wantMarked bool) {
		for _, crashed := range disk.Crashes(20, 1) {
			s := open(crashed)
			if list, _ := s.List(); len(list) != 1 || s.isMarked(list[0].ID) != wantMarked {
				t.Errorf("want one snapshot with the mark %v in\n%v", wantMarked, crashed)
			}
		}
	}
	must(t, persistAt(t, open(disk), 1, nil, func(sink SnapshotSink) error {
		defer check(true)
		return sink.Close()
	}))
	check(false)
}

func TestNeedlessUnfinishedSnapshots(t *testing.T) {
	for name, tt := range map[string]struct {
		whole       []uint64
		first, last uint64
		isNeeded    bool
	}{
		"the log continues the previous snapshot": {[]uint64{5}, 6, 10, false},
		"the log is complete":                     {nil, 1, 12, false},
		"a whole snapshot has the same entries":   {[]uint64{10}, 0, 0, false},
		"the log is compacted further":            {[]uint64{5}, 7, 12, true},
		"the previous snapshot is gone":           {nil, 6, 12, true},
		"the log ends earlier":                    {[]uint64{5}, 1, 9, true},
		"the log is lost":                         {[]uint64{5}, 0, 0, true},
	} {
		logs := NewInmemStore()
		for i := tt.first; i > 0 && i <= tt.last; i++ {
			must(t, logs.StoreLog(&Log{Index: i, Term: 1}))
		}
		list := []*SnapshotMeta{{ID: "half", Index: 10, Term: 1}}
		for _, index := range tt.whole {
			list = append(list, &SnapshotMeta{ID: "whole", Index: index, Term: 1})
		}
		want := list
		if !tt.isNeeded {
			want = list[1:]
		}
		u := unfinishedSnapshots{failed: []string{failedLine(entryID{10, 1}, "half")}}
		if got := u.withoutNeedless(list, logs); !slices.Equal(got, want) {
			t.Errorf("%s: %d snapshots are left, want %d", name, len(got), len(want))
		}
	}
}
