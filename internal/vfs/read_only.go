package vfs

import (
	"errors"
	"io/fs"
)

// ReadOnly is a view of the operating system's files for inspecting a server that may be running.
// Syncs and locks do nothing, and every modification fails with [ErrReadOnly].
type ReadOnly struct{}

// ErrReadOnly is returned by [ReadOnly] for a modification. Stores that get it skip their optional
// writes.
var ErrReadOnly = errors.New("the files are open for reading only")

// Mkdir creates nothing and always returns fs.ErrExist. If the directory is missing, reading it
// fails later.
func (ReadOnly) Mkdir(string) error { return fs.ErrExist }

func (ReadOnly) ReadDir(dir string) ([]fs.DirEntry, error) { return OS{}.ReadDir(dir) }

func (ReadOnly) Open(name string) (File, error) {
	f, err := OS{}.Open(name)
	if err != nil {
		return nil, err
	}
	return readOnlyFile{f}, nil
}

func (r ReadOnly) OpenReadWrite(name string) (File, error) { return r.Open(name) }

func (ReadOnly) Create(string) (File, error) { return nil, ErrReadOnly }
func (ReadOnly) Rename(_, _ string) error    { return ErrReadOnly }
func (ReadOnly) Remove(string) error         { return ErrReadOnly }
func (ReadOnly) RemoveAll(string) error      { return ErrReadOnly }
func (ReadOnly) SyncDir(string) error        { return nil }
func (ReadOnly) Reload(string) error         { return nil }

// readOnlyFile is an open file that refuses modifications.
type readOnlyFile struct{ File }

func (readOnlyFile) Write([]byte) (int, error)          { return 0, ErrReadOnly }
func (readOnlyFile) WriteAt([]byte, int64) (int, error) { return 0, ErrReadOnly }
func (readOnlyFile) Truncate(int64) error               { return ErrReadOnly }
func (readOnlyFile) Sync() error                        { return nil }
