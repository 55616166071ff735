package raftnode_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftwal"
	"go.etcd.io/bbolt"
)

// This file tests disks that other programs have filled.

// btrfsDisk returns a directory on a new btrfs file system. The mount is detached at once, so that
// it cannot outlive the test.
func btrfsDisk(t *testing.T) string {
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	must(t, os.WriteFile(image, nil, 0o600), os.Truncate(image, 128<<20))
	for _, command := range [][]string{{"mkfs.btrfs", "-q", image}, {"mount", "-o", "loop", image, dir}} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			err = fmt.Errorf("needs btrfs-progs and the right to mount: %w: %s", err, out)
			if command[0] == "mount" && os.Geteuid() != 0 {
				need.FailIfRequired(t, need.Mount, err)
			}
			need.Missing(t, "btrfs", err)
		}
	}
	root, err := os.Open(dir)
	must(t, err, unix.Unmount(dir, unix.MNT_DETACH))
	t.Cleanup(func() { must(t, root.Close()) })
	return fmt.Sprintf("/proc/self/fd/%d", root.Fd())
}

// fillUp takes all free space of a file system.
func fillUp(t *testing.T, dir string) {
	f, err := os.CreateTemp(dir, "other")
	must(t, err)
	for _, size := range []int{1 << 20, 4096} {
		b := make([]byte, size)
		_, _ = rand.Read(b)
		for err = nil; err == nil; {
			_, err = f.Write(b)
		}
		if !vfs.IsFull(err) {
			t.Fatal(err)
		}
	}
	must(t, f.Sync(), f.Close())
}

// The stores can save a new term on a full btrfs, where even an overwrite needs space. The test
// fills the disk again before each start, as another program might.
func TestVotesOnFullBtrfs(t *testing.T) {
	need.Slow(t)
	type store interface {
		raft.LogStore
		raft.StableStore
		io.Closer
	}
	for name, open := range map[string]func(string) (store, error){
		"wal":  func(path string) (store, error) { return raftwal.Open(path) },
		"bolt": func(path string) (store, error) { return raftboltdb.NewBoltStore(path) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := btrfsDisk(t)
			use := func(do func(store) error) {
				t.Helper()
				s, err := open(filepath.Join(dir, "log"))
				must(t, err)
				must(t, do(s), s.Close())
			}
			// Writing and deleting a large entry leaves free pages in a Bolt file.
			use(func(s store) error {
				return errors.Join(s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: make([]byte, 4<<20)}), s.DeleteRange(1, 1))
			})
			// Simulate a log written by hashicorp/raft, which has no reserve file.
			must(t, os.RemoveAll(filepath.Join(dir, "log.reserve")))
			use(func(s store) error { return s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: make([]byte, 512<<10)}) })
			for term := range uint64(3) {
				fillUp(t, dir)
				use(func(s store) error { return s.SetUint64([]byte("CurrentTerm"), term+2) })
			}
		})
	}
}

// A reserve file holds preallocated disk space. When part of that space is released on a full
// btrfs, other files can use the part at once, without waiting for the rest to be released.
func TestReserveOnFullBtrfs(t *testing.T) {
	need.Slow(t)
	const part = 4 * reserve.Piece
	dir := btrfsDisk(t)
	r := reserve.New(vfs.OS{FilePerm: 0o600}, filepath.Join(dir, "reserve"), 16*part)
	must(t, r.Keep())
	fillUp(t, dir)
	for i := range 3 {
		r.GiveSome(2 * part)
		must(t, os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), make([]byte, part), 0o600))
	}
}

// A server starts on a file system that is out of inodes, and reports the lack of inodes in its
// status and in errors.
func TestOutOfInodes(t *testing.T) {
	need.Slow(t)
	dir, _ := smallDisk(t, 50)
	config := raftnode.Config{Dir: dir, Advertise: child.FreeAddrs(t, 1)[0]}
	node := open(t, config)
	propose(t, node, "x")
	stop(t, node)
	for i := 0; os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), nil, 0o600) == nil; i++ {
	}
	node = open(t, config)
	propose(t, node, "y")
	if err := node.Snapshot().Error(); err == nil || !strings.Contains(err.Error(), "out of inodes") {
		t.Errorf("Snapshot returns %v, want an error about inodes", err)
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if space := node.Status().Space; space != nil && space.OutOfInodes && space.Low {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("the status does not report the lack of inodes: %+v", space)
		}
	}
}

// A Bolt file never shrinks, so a log that has filled its disk must reuse the pages that a
// compaction frees. With NoStatistics, bbolt does not say how many there are.
func TestCompactedBoltFileTakesEntriesWithoutStatistics(t *testing.T) {
	need.Slow(t)
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=16m"); err != nil {
		need.Missing(t, need.Mount, err)
	}
	defer unix.Unmount(dir, unix.MNT_DETACH)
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
	fillUp(t, dir)
	must(t, store.SetUint64([]byte("CurrentTerm"), 2), store.DeleteRange(1, next-10))
	fillUp(t, dir)
	for i := range uint64(100) {
		must(t, add(next+i))
	}
	if !options.NoStatistics {
		t.Error("the caller's options have changed")
	}
}
