package raft

import (
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/vfs"
)

// refusingFS fails to open the files whose paths contain part, as often as left says.
type refusingFS struct {
	vfs.FS
	part string
	err  error
	left int
}

func (f *refusingFS) Open(name string) (vfs.File, error) {
	if f.left > 0 && strings.Contains(name, f.part) {
		f.left--
		return nil, &fs.PathError{Op: "open", Path: name, Err: f.err}
	}
	return f.FS.Open(name)
}

// A snapshot that can't be read is named as such, also if the failure passes. If an older snapshot
// and the log have its data, it prevents neither a start nor a recovery.
func TestUnreadableSnapshotIsNotLost(t *testing.T) {
	conf := DefaultConfig()
	conf.LocalID, conf.LogOutput = "n1", io.Discard
	_, trans := NewInmemTransport("n1")
	alone := Configuration{Servers: []Server{{ID: "n1", Address: "n1"}}}
	disk := &refusingFS{FS: vfs.OS{FilePerm: 0o600, DirPerm: 0o700}}
	snaps, err := openFileSnapshotStore(disk, t.TempDir(), 9, hclog.NewNullLogger())
	must(t, err)
	var newest string
	for _, index := range []uint64{5, 10} {
		sink, err := snaps.Create(1, index, 2, alone, 1, trans)
		must(t, err)
		state, err := new(journal).Snapshot()
		must(t, errors.Join(err, state.Persist(sink), sink.Close()))
		newest = sink.ID()
	}
	uses := map[string]func(*InmemStore) error{
		"start": func(s *InmemStore) error { _, err := newNode(conf, new(journal), s, s, snaps, trans); return err },
		"plan":  func(s *InmemStore) error { _, err := PlanRecovery(s, s, snaps, trans); return err },
		"recovery": func(s *InmemStore) error {
			return RecoverCluster(conf, new(journal), s, s, snaps, trans, alone)
		},
	}
	check := func(use string, first, last uint64, want error) {
		t.Helper()
		store := NewInmemStore()
		must(t, store.SetUint64([]byte("CurrentTerm"), 2))
		for index := first; index <= last; index++ {
			must(t, store.StoreLog(&Log{Index: index, Term: 2, Type: LogNoop}))
		}
		err := uses[use](store)
		if !errors.Is(err, want) || err != nil && !strings.Contains(err.Error(), "keep the files") {
			t.Errorf("%s with the entries %d to %d, and %q for %s: %v", use, first, last, disk.err, disk.part, err)
		}
	}
	for _, cause := range []error{fs.ErrPermission, syscall.EMFILE, syscall.EIO} {
		for _, file := range []string{"meta.json", "state.bin"} {
			disk.part, disk.err = filepath.Join(newest, file), cause
			for _, log := range [][2]uint64{{11, 12}, {11, 10}, {1, 7}} { // The log has a gap, is empty, or is short.
				disk.left = 100
				for use := range uses {
					check(use, log[0], log[1], cause)
				}
				disk.left = 1
				check("start", log[0], log[1], cause)
			}
			disk.left = 100
			check("start", 1, 12, nil)
			check("plan", 1, 12, nil)
		}
	}
	check("recovery", 1, 12, nil)
}
