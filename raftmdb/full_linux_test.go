//go:build cgo

package raftmdb

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// ext4Disk returns a directory on a new ext4 file system. The mount is detached at once, so that it
// cannot outlive the test.
func ext4Disk(t *testing.T) string {
	image, dir := filepath.Join(t.TempDir(), "image"), t.TempDir()
	for _, command := range [][]string{{"mkfs.ext4", "-q", "-b", "4096", image, "32M"}, {"mount", "-o", "loop", image, dir}} {
		if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
			need.Missing(t, need.Mount, fmt.Errorf("needs e2fsprogs and the right to mount: %w: %s", err, out))
		}
	}
	root, err := os.Open(dir)
	must(t, err, syscall.Unmount(dir, syscall.MNT_DETACH))
	t.Cleanup(func() { must(t, root.Close()) })
	return fmt.Sprintf("/proc/self/fd/%d", root.Fd())
}

// Batches of 4 MiB fill an ext4 volume. However much space the last write leaves, the store reports a
// full disk, and works again once there is space.
func TestFullExt4(t *testing.T) {
	need.Slow(t)
	root := ext4Disk(t)
	dir, other := filepath.Join(root, "store"), filepath.Join(root, "other")
	for i := range 16 {
		must(t, os.RemoveAll(dir), os.WriteFile(other, make([]byte, 10<<20+i*270<<10), 0o600))
		s, err := NewMDBStore(dir)
		must(t, err)
		storeBatch := func() error {
			last, err := s.LastIndex()
			batch := make([]*raft.Log, 64)
			for j := range batch {
				batch[j] = &raft.Log{Index: last + 1 + uint64(j), Term: 1, Data: make([]byte, 64<<10)}
			}
			return errors.Join(err, s.StoreLogs(batch))
		}
		for err == nil {
			err = storeBatch()
		}
		if !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("fill %d: got %v, want %v", i, err, syscall.ENOSPC)
		}
		must(t, os.Remove(other), storeBatch(), s.Close())
	}
}
