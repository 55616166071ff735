package vfs

import (
	"errors"
	"io/fs"
	"path/filepath"
)

// MkdirDurable creates dir and any missing parents, and syncs them so that files stored there survive a crash. It syncs
// the parent even if dir already exists, because whoever created dir may not have synced the parent.
func MkdirDurable(fsys FS, dir string) error {
	parent := filepath.Dir(dir)
	err := fsys.Mkdir(dir)
	if errors.Is(err, fs.ErrNotExist) && parent != dir {
		if err := MkdirDurable(fsys, parent); err != nil {
			return err
		}
		err = fsys.Mkdir(dir)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return fsys.SyncDir(parent)
}
