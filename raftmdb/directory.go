//go:build cgo

package raftmdb

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft/internal/vfs"
)

const (
	dirMode  = 0o755 // the permissions of new directories, as in raft-mdb
	fileMode = 0o600

	dataFile = "data.mdb"
	lockFile = "lock.mdb"

	// lockSize is the number of bytes allocated for lock.mdb. It is enough for LMDB to track
	// maxReaders readers.
	lockSize = 12 << 10

	// reserveFile reserves disk space for term and vote, and for deleting entries; see package
	// reserve.
	reserveFile = "reserve.tmp"
	reserveSize = 1 << 20

	// unfinished is the subdirectory in which a new environment is created.
	unfinished = "new"
)

// osFiles creates files that only their owner can read.
var osFiles = vfs.OS{FilePerm: fileMode, DirPerm: dirMode}

// directory is the directory of an environment, locked for exclusive use.
//
// There are two locks. A flock on the directory excludes other stores of this package, even in the
// same process: LMDB loses its own locks if one process opens an environment twice. A write lock on
// the first byte of lock.mdb excludes all other LMDB programs, which hold a read lock on that byte
// while they have the environment open.
type directory struct {
	path string
	dir  *os.File

	// lock must be closed after the environment, because closing any descriptor of lock.mdb drops
	// all of this process's locks on that file.
	lock *os.File

	// file is data.mdb, opened before the first write so that its Sync reports every writeback
	// error.
	file vfs.File
}

// openDirectory locks the directory of an LMDB environment. It creates the directory and the
// environment if they are missing. If sync is true, it also fsyncs what it creates.
func openDirectory(path string, sync bool) (*directory, error) {
	if err := makeDir(path, sync); err != nil {
		return nil, fmt.Errorf("raftmdb: %w", err)
	}
	dir, err := lockDir(path, syscall.LOCK_EX)
	if err != nil {
		return nil, err
	}
	lock, err := os.OpenFile(filepath.Join(path, lockFile), os.O_RDWR|os.O_CREATE, fileMode)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("raftmdb: %w", err), vfs.UnlockAndClose(dir))
	}
	d := &directory{path: path, dir: dir, lock: lock}
	if err := d.prepare(sync); err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// lockDir opens a directory and takes a flock of the given kind on it, without waiting.
// [vfs.UnlockAndClose] releases both.
func lockDir(path string, kind int) (*os.File, error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("raftmdb: %w", err)
	}
	if err := syscall.Flock(int(dir.Fd()), kind|syscall.LOCK_NB); err != nil {
		return nil, errors.Join(lockError(path, err), dir.Close())
	}
	return dir, nil
}

// prepare creates the environment if it is missing. If sync is true, it also makes sure that
// data.mdb has the same content on disk as in the page cache.
func (d *directory) prepare(sync bool) error {
	if err := d.lockOthers(); err != nil {
		return err
	}
	// Allocate lock.mdb now: LMDB maps it, and touching an unallocated page on a full disk ends the
	// process.
	if _, err := d.lock.WriteAt(make([]byte, lockSize), 0); err != nil {
		return fmt.Errorf("raftmdb: %w", err)
	}
	if err := d.create(sync); err != nil {
		return err
	}
	if sync {
		if err := reload(d.data()); err != nil {
			return fmt.Errorf("raftmdb: %w", err)
		}
		// Sync again: the process that created data.mdb may have died before it synced the
		// directory.
		if err := syncDir(d.path); err != nil {
			return err
		}
	}
	var err error
	d.file, err = osFiles.Open(d.data())
	return err
}

// lockOthers locks out other LMDB programs. Opening the environment downgrades the lock to a read
// lock, so lockOthers must be called again afterwards.
func (d *directory) lockOthers() error {
	first := syscall.Flock_t{Type: syscall.F_WRLCK, Whence: io.SeekStart, Len: 1}
	if err := syscall.FcntlFlock(d.lock.Fd(), syscall.F_SETLK, &first); err != nil {
		return lockError(d.path, err)
	}
	return nil
}

func lockError(path string, err error) error {
	if err == syscall.EAGAIN || err == syscall.EACCES {
		return fmt.Errorf("%w: %s", ErrLocked, path)
	}
	return fmt.Errorf("raftmdb: locking %s: %w", path, err)
}

// close unlocks the directory. The caller must have closed the environment.
func (d *directory) close() error {
	var err error
	if d.file != nil {
		err = d.file.Close()
	}
	return errors.Join(err, d.lock.Close(), vfs.UnlockAndClose(d.dir))
}

// data returns the path of data.mdb.
func (d *directory) data() string { return filepath.Join(d.path, dataFile) }

// makeDir creates a directory and its parents. If the directory exists, makeDir still syncs its
// parent, because the directory's creator may have died before that sync. This sync is skipped if
// permission to read the parent is denied.
func makeDir(path string, sync bool) error {
	made := os.Mkdir(path, dirMode)
	if errors.Is(made, fs.ErrNotExist) {
		if err := makeDir(filepath.Dir(path), sync); err != nil {
			return err
		}
		made = os.Mkdir(path, dirMode)
	}
	switch {
	case made != nil && !errors.Is(made, fs.ErrExist):
		return made
	case !sync:
		return nil
	}
	return vfs.SyncParent(syncDir, path)
}

// These are variables so that tests can observe the calls.
var (
	syncDir = vfs.OS{}.SyncDir
	reload  = osFiles.Reload
)

// create atomically creates an empty environment, unless one exists. LMDB initializes its file in
// place, and can't open a file whose initialization was interrupted by a crash.
func (d *directory) create(sync bool) error {
	if _, err := os.Lstat(d.data()); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	dir := filepath.Join(d.path, unfinished)
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, dirMode)); err != nil {
		return err
	}
	// LMDB maps this file; see prepare.
	err := os.WriteFile(filepath.Join(dir, lockFile), make([]byte, lockSize), fileMode)
	if err == nil {
		err = createEnv(dir, sync)
	}
	if err == nil && sync {
		err = flush(filepath.Join(dir, dataFile))
	}
	if err != nil {
		return fmt.Errorf("raftmdb: making %s: %w", d.data(), err)
	}
	if err := os.Rename(filepath.Join(dir, dataFile), d.data()); err != nil {
		return err
	}
	return os.RemoveAll(dir)
}

// createEnv makes an environment whose databases are empty.
func createEnv(dir string, sync bool) error {
	e, err := openEnv(dir, 1<<20, sync)
	if err != nil {
		return err
	}
	defer e.close()
	return e.write(func(tx txn) error {
		for _, name := range databaseNames {
			if _, err := tx.open(name, true); err != nil {
				return err
			}
		}
		return nil
	})
}

// flush makes a file durable, even on macOS, where LMDB's own fsync does not; see
// [MDBStore.commit].
func flush(name string) error {
	f, err := osFiles.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// probeSpace returns an error if data.mdb could not grow by size bytes. It probes with a temporary
// file.
func (d *directory) probeSpace(size int) error {
	info, err := d.file.Stat()
	if err != nil {
		return err
	}
	name := filepath.Join(d.path, "room.tmp")
	f, err := osFiles.Create(name)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(make([]byte, size), info.Size())
	if number, ok := errors.AsType[syscall.Errno](err); ok {
		err = number // keep only the errno: the name of the temporary file would mislead
	}
	return errors.Join(err, f.Close(), osFiles.Remove(name))
}

// tryMap returns an error if size bytes of data.mdb can't be mapped.
func (d *directory) tryMap(size uint64) error {
	f, err := os.Open(d.data())
	if err != nil {
		return err
	}
	defer f.Close()
	b, err := syscall.Mmap(int(f.Fd()), 0, int(size), syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return err
	}
	return syscall.Munmap(b)
}
