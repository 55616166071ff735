package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// watchedSyncs is a file system that records the syncs of directories, and fails them with err.
type watchedSyncs struct {
	OS
	synced []string
	err    error
}

func (w *watchedSyncs) SyncDir(dir string) error {
	w.synced = append(w.synced, filepath.ToSlash(dir))
	return w.err
}

// MkdirDurable syncs the name of the last existing directory and of each new one, however the path
// is spelled, and creates nothing else.
func TestMkdirDurableSyncsTheParent(t *testing.T) {
	for dir, want := range map[string][]string{
		"data":            {"..", "."},
		"data/":           {"..", "."},
		"data/.":          {"..", "."},
		"missing/../data": {"..", "."},
		"data/inner//":    {"..", ".", "data"},
		".":               {".."},
		"..":              {"../.."},
		"/":               nil,
	} {
		t.Chdir(t.TempDir())
		disk := &watchedSyncs{DirPerm: 0o700}
		if err := MkdirDurable(disk, dir); err != nil || !slices.Equal(disk.synced, want) {
			t.Errorf("%s: synced %q, want %q; error: %v", dir, disk.synced, want, err)
		}
		if _, err := os.Stat(filepath.Clean(dir)); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat("missing"); err == nil {
			t.Errorf("%s: a directory beside the path was created", dir)
		}
	}
}

// A parent that can't be listed is no error, for a new or an existing directory. A failed sync is.
func TestMkdirDurableBelowAnUnlistableParent(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	disk := &watchedSyncs{DirPerm: 0o700, err: &fs.PathError{Op: "open", Err: fs.ErrPermission}}
	if err := errors.Join(MkdirDurable(disk, dir), MkdirDurable(disk, dir)); err != nil {
		t.Error(err)
	}
	if disk.err = Broken(disk.err); MkdirDurable(disk, dir) == nil {
		t.Error("a failed sync is ignored")
	}
}

// A failed call leaves a directory whose name is not durable, and the next call makes up for that.
func TestMkdirDurableAfterAFailure(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("data", 0o700); err != nil {
		t.Fatal(err)
	}
	disk := &watchedSyncs{DirPerm: 0o700}
	if err := MkdirDurable(disk, "data/inner"); err != nil || !slices.Contains(disk.synced, ".") {
		t.Errorf("synced %q, but not the name of the directory that was left; error: %v", disk.synced, err)
	}
}

func TestSyncOfAMountPointsParentMayFail(t *testing.T) {
	if !OnDifferentDevices("/dev", "/") {
		t.Skip("/dev is no mount point here")
	}
	fails := func(string) error { return Broken(errors.New("bad file descriptor")) }
	for path, want := range map[string]bool{"/dev": false, "/dev/null": true, t.TempDir(): true} {
		if err := SyncParent(fails, path); (err != nil) != want {
			t.Errorf("%s: %v", path, err)
		}
	}
}
