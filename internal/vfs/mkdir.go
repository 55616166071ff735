package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// MkdirDurable creates dir and any missing parents, and syncs them so that files stored there
// survive a crash. It syncs the parent even if dir already exists, because whoever created dir may
// not have synced the parent. Like filepath.Join, which builds the paths of the files in dir, it
// resolves ".." without following symbolic links.
func MkdirDurable(fsys FS, dir string) error {
	dir = filepath.Clean(dir)
	parent := filepath.Join(dir, "..")
	if parent == dir {
		return nil // A root always exists, and Windows denies the attempt to create one.
	}
	// A directory is created only below a durable one. So wherever an earlier call has failed, only
	// the last directory on the path may lack its sync.
	switch f, err := fsys.Open(dir); {
	case err == nil:
		_ = f.Close() // nothing was written
	case errors.Is(err, fs.ErrPermission): // Mkdir tells whether the directory exists
	case !errors.Is(err, fs.ErrNotExist):
		return err
	case filepath.Dir(dir) != dir:
		if err := MkdirDurable(fsys, parent); err != nil {
			return err
		}
	}
	if err := fsys.Mkdir(dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return SyncParent(fsys.SyncDir, dir)
}

// SyncParent makes the name of a file or directory durable, by calling syncDir on its parent. A
// parent that may not be listed can't be opened for a sync either. That is no error: the name
// then becomes durable when the file system next commits its metadata. Nor does a failure count if
// path is a mount point, because the parent's file system then holds none of the data.
func SyncParent(syncDir func(dir string) error, path string) error {
	err := syncDir(filepath.Join(path, ".."))
	isUnlistable := !IsBroken(err) && errors.Is(err, fs.ErrPermission)
	if err == nil || isUnlistable || isMountPoint(path) {
		return nil
	}
	return err
}

// isMountPoint reports whether path is a directory on another file system than its parent. Files
// don't count, because those of an overlay may have another device than their directory.
func isMountPoint(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir() && OnDifferentDevices(path, filepath.Join(path, ".."))
}
