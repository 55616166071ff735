package stacks

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftboltdb"
	"go.etcd.io/bbolt"
)

// A Bolt file never shrinks, so a log that has filled its disk must reuse the pages that a
// compaction frees. With NoStatistics, bbolt does not say how many there are.
func TestCompactedBoltFileTakesEntriesWithoutStatistics(t *testing.T) {
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, "size=16m"); err != nil {
		need.Missing(t, need.Mount, err)
	}
	defer syscall.Unmount(dir, syscall.MNT_DETACH)
	fillDisk := func() {
		other, err := os.CreateTemp(dir, "other")
		must(t, err)
		defer other.Close()
		for err == nil {
			_, err = other.Write(make([]byte, 4096))
		}
	}
	options := &bbolt.Options{NoStatistics: true}
	store, err := raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "raft.db"), BoltOptions: options})
	must(t, err)
	defer store.Close()
	add := func(index uint64) error {
		return store.StoreLog(&raft.Log{Index: index, Term: 1, Data: make([]byte, 3000)})
	}

	next := uint64(1)
	for add(next) == nil {
		next++
	}
	fillDisk()
	must(t, store.SetUint64([]byte("CurrentTerm"), 2), store.DeleteRange(1, next-10))
	fillDisk()
	for i := range uint64(100) {
		must(t, add(next+i))
	}
	if !options.NoStatistics {
		t.Error("the caller's options have changed")
	}
}
