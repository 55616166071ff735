package vfs

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

// SyncDir succeeds on a file system that does not support syncing directories, such as /proc on
// Linux.
func TestSyncDirUnsupported(t *testing.T) {
	const dir = "/proc"
	d, err := os.Open(dir)
	if err == nil {
		defer d.Close()
		err = d.Sync()
	}
	if !errors.Is(err, syscall.EINVAL) {
		t.Skipf("this system has no %s, or can sync it (%v), and no other such directory is known", dir, err)
	}
	if err := (OS{}).SyncDir(dir); err != nil {
		t.Error(err)
	}
}

// Callers take only a broken disk for a failed fsync.
func TestSyncDirThatIsNotOpened(t *testing.T) {
	if err := (OS{}).SyncDir(t.TempDir() + "/missing"); IsBroken(err) {
		t.Errorf("%v counts as a broken disk", err)
	}
}
