//go:build !linux

package vfs

import (
	"errors"
	"os"
)

// Reload syncs a file that is about to be opened for writing. Nothing more is needed here: only Linux is known
// to keep serving pages that a failed fsync has not written.
func Reload(name string) error {
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(osFile{f}.Sync(), f.Close())
}
