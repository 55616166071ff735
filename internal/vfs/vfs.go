// Package vfs is the file system interface between the stores and the operating system. Tests
// inject failures and crashes behind it; see crashtest.Disk.
package vfs

import (
	"crypto/rand"
	"io"
	"io/fs"
)

// FS is a file system. Only synced changes are sure to survive a crash. A file's content is durable
// after File.Sync. The creation, renaming or removal of a file is durable after SyncDir on its
// directory.
type FS interface {
	// Mkdir creates one directory. It returns fs.ErrExist if the name exists, and fs.ErrNotExist if
	// the parent is missing.
	Mkdir(dir string) error

	// ReadDir lists a directory, sorted by name.
	ReadDir(dir string) ([]fs.DirEntry, error)

	// Create makes a file, or empties the one that is there, for reading and writing.
	Create(name string) (File, error)

	// Open opens a file for reading.
	Open(name string) (File, error)

	// OpenReadWrite opens a file for reading and writing.
	OpenReadWrite(name string) (File, error)

	// Rename renames a file or directory, atomically.
	Rename(from, to string) error

	// Remove removes a file. A missing file is an error.
	Remove(name string) error

	// RemoveAll removes a file or a directory tree, not atomically. A missing name is not an error.
	RemoveAll(name string) error

	// SyncDir makes the names in a directory durable. If the fsync fails, [IsBroken] reports the
	// error. Any other error, as from opening the directory, has lost nothing, and a later call may
	// make up for this one.
	SyncDir(dir string) error

	// Reload ensures that reading a file returns what is on the disk, and that later writes to the
	// file reach the disk. Neither is certain if an fsync has failed in an earlier process. The
	// file must be closed.
	Reload(name string) error
}

// File is an open file.
type File interface {
	io.ReadWriteSeeker
	io.ReaderAt
	io.WriterAt
	io.Closer

	Stat() (fs.FileInfo, error)

	// Truncate changes the size of the file.
	Truncate(size int64) error

	// Sync makes the bytes and the size of the file durable.
	Sync() error
}

// Filler is a File that can allocate disk space in the way that suits its file system.
type Filler interface {
	// Fill extends the file by size bytes, starting at offset at, and allocates disk space for all
	// of those bytes. If the file is later truncated to a multiple of piece bytes, the space beyond
	// the new end is freed.
	Fill(at, size, piece int64) error
}

// WriteNoise writes size random bytes at the offset at. No file system can compress or deduplicate
// them.
func WriteNoise(f io.WriterAt, at, size int64) error {
	noise := make([]byte, size)
	_, _ = rand.Read(noise) // never fails
	_, err := f.WriteAt(noise, at)
	return err
}
