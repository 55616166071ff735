package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"
)

// IsFull reports whether an operation failed because of a full disk or a quota. A failed fsync never counts; see
// Broken.
func IsFull(err error) bool {
	if err == nil {
		return false // a shortcut: every write calls IsFull, and errors.As allocates
	}
	var number syscall.Errno
	return errors.As(err, &number) && slices.Contains(fullErrors, number) && !IsBroken(err)
}

// NameInodes takes the error of creating a file or a directory, and adds an explanation if the cause is a lack of inodes.
// The operating system returns the same error for a lack of inodes as for a lack of bytes.
func NameInodes(err error) error {
	var file *fs.PathError
	if !IsFull(err) || !errors.As(err, &file) || !SpaceOf(filepath.Dir(file.Path)).OutOfInodes {
		return err
	}
	return fmt.Errorf("%w (the file system is out of inodes)", err)
}
