package conformance

import (
	"errors"
	"os"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftwal"
)

// closeFunc turns a function into an io.Closer.
type closeFunc func() error

func (f closeFunc) Close() error { return f() }

// savedOnClose opens a store on a copy of dir, and copies the files back only when the store
// is closed.
func savedOnClose[S any](t *testing.T, dir string, open func(dir string) (S, error), end func(S) error) (S, closeFunc, error) {
	elsewhere := t.TempDir()
	must(t, os.CopyFS(elsewhere, os.DirFS(dir)))
	store, err := open(elsewhere)
	return store, func() error {
		return errors.Join(end(store), os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(elsewhere)))
	}, err
}

// The conformance check named Killed detects a store that writes its files only in Close.
func TestCheckStoresFindWhatCloseWrites(t *testing.T) {
	openWAL := func(dir string) (*raftwal.Store, error) { return raftwal.Open(dir) }
	logs := func(dir string) (raft.LogStore, error) {
		store, end, err := savedOnClose(t, dir, openWAL, (*raftwal.Store).Close)
		return struct {
			raft.LogStore
			closeFunc
		}{store, end}, err
	}
	stable := func(dir string) (raft.StableStore, error) {
		store, end, err := savedOnClose(t, dir, openWAL, (*raftwal.Store).Close)
		return struct {
			raft.StableStore
			closeFunc
		}{store, end}, err
	}
	snapshots := func(dir string) (raft.SnapshotStore, error) {
		store, end, err := savedOnClose(t, dir, func(dir string) (raft.SnapshotStore, error) {
			return raft.NewFileSnapshotStoreWithLogger(dir, 3, hclog.NewNullLogger())
		}, func(raft.SnapshotStore) error { return nil })
		return struct {
			raft.SnapshotStore
			closeFunc
		}{store, end}, err
	}
	TestFaults(t, []Fault{
		{Name: "logs", Suite: LogStoreSuite(logs, &Options{}), Found: map[string]string{"Killed": "LastIndex is 0"}},
		{Name: "values", Suite: StableStoreSuite(stable, &Options{}), Found: map[string]string{"Killed": "LastVoteCand"}},
		{Name: "snapshots", Suite: SnapshotStoreSuite(snapshots, &Options{}), Found: map[string]string{"Killed": "can't be opened"}},
	})
}
