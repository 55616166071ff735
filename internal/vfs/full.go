package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"
)

// IsFull reports whether an operation failed because of a full disk or a quota. A failed fsync
// never counts; see Broken.
func IsFull(err error) bool {
	number, ok := errors.AsType[syscall.Errno](err)
	return ok && slices.Contains(fullErrors, number) && !IsBroken(err)
}

// FullErrors returns the errnos for which [IsFull] is true.
func FullErrors() []syscall.Errno { return slices.Clone(fullErrors) }

// NameInodes adds an explanation to err if creating a file or a directory has failed because no
// inodes are left. The explanation is needed because the operating system returns the same error as
// for a lack of disk space.
func NameInodes(err error) error {
	var file *fs.PathError
	if !IsFull(err) || !errors.As(err, &file) || !SpaceOf(filepath.Dir(file.Path)).OutOfInodes {
		return err
	}
	return fmt.Errorf("%w (the file system is out of inodes)", err)
}
