package vfs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// OS is the operating system's file system. New files get the permissions FilePerm and new
// directories get DirPerm, before the umask is applied.
type OS struct{ FilePerm, DirPerm fs.FileMode }

func (o OS) Mkdir(dir string) error                    { return NameInodes(os.Mkdir(dir, o.DirPerm)) }
func (o OS) ReadDir(dir string) ([]fs.DirEntry, error) { return os.ReadDir(dir) }
func (o OS) Rename(from, to string) error              { return os.Rename(from, to) }
func (o OS) Remove(name string) error                  { return os.Remove(name) }
func (o OS) RemoveAll(name string) error               { return os.RemoveAll(name) }

func (o OS) Reload(name string) error {
	f, err := os.OpenFile(name, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(Reload(f), f.Close())
}

func (o OS) Create(name string) (File, error) {
	return o.open(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
}

func (o OS) Open(name string) (File, error)          { return o.open(name, os.O_RDONLY) }
func (o OS) OpenReadWrite(name string) (File, error) { return o.open(name, os.O_RDWR) }

func (o OS) open(name string, flag int) (File, error) {
	f, err := os.OpenFile(name, flag, o.FilePerm)
	if err != nil {
		return nil, NameInodes(err)
	}
	return osFile{f}, nil
}

// osFile is an open file. Its Sync may be quicker than that of an os.File.
type osFile struct{ *os.File }

// SyncDir fsyncs a directory. It does nothing on Windows, where directories can't be synced and the
// file system journals changes to them anyway. It also does nothing on a file system that does not
// support the call.
func (o OS) SyncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	err = d.Sync()
	if isUnsupported(err) {
		err = nil
	}
	return errors.Join(Broken(err), d.Close())
}

// IsSameFile reports whether two paths of the operating system lead to one file. Some file systems
// have no stable inode numbers, so it also compares the paths.
func IsSameFile(a, b string) bool {
	infoA, errA := os.Stat(a)
	infoB, errB := os.Stat(b)
	return errA == nil && errB == nil && (os.SameFile(infoA, infoB) || isSamePath(a, b))
}

// isSamePath reports whether two existing paths are equal once their links are resolved.
func isSamePath(a, b string) bool {
	realA, errA := realPath(a)
	realB, errB := realPath(b)
	return errA == nil && errB == nil && realA == realB
}

// realPath resolves links before it makes the path absolute, which would drop the link before a "..".
func realPath(path string) (string, error) {
	path, err := filepath.EvalSymlinks(path)
	if err != nil || filepath.IsAbs(path) {
		return path, err
	}
	dir, err := os.Getwd()
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	return filepath.Join(dir, path), err
}
