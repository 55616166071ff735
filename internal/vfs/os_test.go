package vfs

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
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

// Without stable inode numbers, only the paths tell that two names lead to one file.
func TestSamePathHoweverItIsSpelled(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	if err := errors.Join(os.MkdirAll("a/inner", 0o700), os.Mkdir("b", 0o700)); err != nil {
		t.Fatal(err)
	}
	spellings := map[string]bool{"a": true, "./a/": true, filepath.Join(dir, "a"): true, "b/../a": true, "b": false}
	if runtime.GOOS != "windows" && os.Symlink("a/inner", "link") == nil {
		spellings["link/.."] = true
	}
	for path, want := range spellings {
		if isSamePath("a", path) != want {
			t.Errorf("%s leads to a: got %v", path, !want)
		}
	}
}
