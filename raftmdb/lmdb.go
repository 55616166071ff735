//go:build cgo

package raftmdb

/*
#cgo LDFLAGS: -llmdb
#cgo noescape raftmdb_get
#cgo nocallback raftmdb_get
#cgo noescape raftmdb_put
#cgo nocallback raftmdb_put
#cgo noescape raftmdb_seek
#cgo nocallback raftmdb_seek

#include <stdlib.h>
#include <lmdb.h>

// The header of LMDB 0.9 lacks this code, but the library that is loaded may be of 1.0.
#ifndef MDB_SHORT_WRITE
#define MDB_SHORT_WRITE (-30772)
#endif

// A key and its value, both pointing into the map, or an error.
typedef struct {
	int rc;
	MDB_val key, val;
} raftmdb_item;

static raftmdb_item raftmdb_get(MDB_txn *txn, MDB_dbi dbi, void *key, size_t size) {
	raftmdb_item i = { .key = { size, key } };
	i.rc = mdb_get(txn, dbi, &i.key, &i.val);
	return i;
}

static raftmdb_item raftmdb_seek(MDB_cursor *c, void *key, size_t size, MDB_cursor_op op) {
	raftmdb_item i = { .key = { size, key } };
	i.rc = mdb_cursor_get(c, &i.key, &i.val, op);
	return i;
}

static int raftmdb_del(MDB_txn *txn, MDB_dbi dbi, void *key, size_t size) {
	MDB_val k = { size, key };
	return mdb_del(txn, dbi, &k, NULL);
}

// Tries MDB_APPEND first, which starts a new page when the last one is full. An ordinary put would split the
// page and leave every page of a log half empty.
static int raftmdb_put(MDB_txn *txn, MDB_dbi dbi, void *key, size_t keySize, void *val, size_t valSize) {
	MDB_val k = { keySize, key }, v = { valSize, val };
	int rc = mdb_put(txn, dbi, &k, &v, MDB_APPEND);
	return rc == MDB_KEYEXIST ? mdb_put(txn, dbi, &k, &v, 0) : rc;
}
*/
import "C"

import (
	"fmt"
	"runtime"
	"syscall"
	"unsafe"
)

// This file wraps the C library; no other file uses cgo. Only a [txn] hands out slices that point
// into the map, and they are invalid once the transaction ends.

// This declaration fails to compile on 32-bit systems: the file format depends on the word size,
// and verify.go assumes 64 bits.
var _ [unsafe.Sizeof(C.size_t(0)) - 8]struct{}

// lmdbError is one of LMDB's own error codes. Errors of the operating system are a [syscall.Errno].
type lmdbError C.int

const (
	errNotFound   lmdbError = C.MDB_NOTFOUND
	errMapFull    lmdbError = C.MDB_MAP_FULL
	errMapResized lmdbError = C.MDB_MAP_RESIZED
	errBadSize    lmdbError = C.MDB_BAD_VALSIZE
	errPanic      lmdbError = C.MDB_PANIC
	errCorrupted  lmdbError = C.MDB_CORRUPTED
)

func (e lmdbError) Error() string { return C.GoString(C.mdb_strerror(C.int(e))) }

// Unwrap returns EIO if e says that the environment has become unusable. A Raft node stops when its
// store returns EIO.
func (e lmdbError) Unwrap() error {
	if e == errPanic {
		return syscall.EIO
	}
	return nil
}

// errShortWrite reports a short write. LMDB 1.0 has a code for that, and 0.9 returns EIO although no
// system call has failed.
var errShortWrite = fmt.Errorf("short write: %w", syscall.EIO)

func errorOf(rc C.int) error {
	switch {
	case rc == 0:
		return nil
	case rc > 0:
		return syscall.Errno(rc)
	case rc == C.MDB_SHORT_WRITE:
		return errShortWrite
	default:
		return lmdbError(rc)
	}
}

// libraryVersion returns the version of the library that the process has loaded, which need not be
// that of the header. It is a variable so that tests can replace it.
var libraryVersion = func() (major, minor, patch int) {
	var a, b, c C.int
	C.mdb_version(&a, &b, &c)
	return int(a), int(b), int(c)
}

// env is an open environment: a directory with data.mdb and lock.mdb.
type env struct{ c *C.MDB_env }

// database is one of the named databases of an environment.
type database C.MDB_dbi

// freeList is LMDB's internal database of free pages.
const freeList database = 0

// openEnv opens an environment. Its files are made if they do not exist.
func openEnv(dir string, mapSize uint64, sync bool) (env, error) {
	if sync {
		return openEnvWith(dir, mapSize, 0)
	}
	return openEnvWith(dir, mapSize, C.MDB_NOSYNC)
}

// openEnvReadOnly opens an existing environment without using lock.mdb. The caller must keep
// writers away.
func openEnvReadOnly(dir string) (env, error) {
	// LMDB enlarges the map to cover all used pages.
	return openEnvWith(dir, 1<<20, C.MDB_RDONLY|C.MDB_NOLOCK)
}

func openEnvWith(dir string, mapSize uint64, flags C.uint) (env, error) {
	var e env
	if err := errorOf(C.mdb_env_create(&e.c)); err != nil {
		return e, err
	}
	path := C.CString(dir)
	defer C.free(unsafe.Pointer(path))
	// Don't tie reader slots to threads: goroutines move between threads, and there may be more
	// threads than slots.
	flags |= C.MDB_NOTLS
	// The next two calls can fail only if the environment is already open, so their results are
	// ignored.
	C.mdb_env_set_maxdbs(e.c, C.MDB_dbi(len(databaseNames)))
	C.mdb_env_set_maxreaders(e.c, maxReaders+1)
	C.mdb_env_set_mapsize(e.c, C.size_t(mapSize))
	if err := errorOf(C.mdb_env_open(e.c, path, flags, fileMode)); err != nil {
		e.close()
		return env{}, err
	}
	return e, nil
}

// close closes the environment and unmaps its file. No transaction may be open.
func (e env) close() { C.mdb_env_close(e.c) }

// flushes reports whether a transaction is durable when it is committed.
func (e env) flushes() bool {
	var flags C.uint
	return C.mdb_env_get_flags(e.c, &flags) == 0 && flags&(C.MDB_NOSYNC|C.MDB_NOMETASYNC|C.MDB_MAPASYNC) == 0
}

func (e env) mapSize() uint64 {
	var info C.MDB_envinfo
	C.mdb_env_info(e.c, &info)
	return uint64(info.me_mapsize)
}

// remap maps the file with a new size, or with the size recorded in the file if size is 0. No
// transaction may be open. After a failure nothing is mapped, and the environment can only be
// closed.
func (e env) remap(size uint64) error { return errorOf(C.mdb_env_set_mapsize(e.c, C.size_t(size))) }

// txn is an LMDB read or write transaction.
type txn struct{ c *C.MDB_txn }

// read calls f in a transaction that sees the file as it is now.
func (e env) read(f func(txn) error) error {
	var tx txn
	if err := errorOf(C.mdb_txn_begin(e.c, nil, C.MDB_RDONLY, &tx.c)); err != nil {
		return err
	}
	defer C.mdb_txn_abort(tx.c)
	return f(tx)
}

// write calls f in a transaction that is durable if write returns nil, and is rolled back
// otherwise. LMDB serializes write transactions with a lock that is owned by an OS thread, so write
// pins the goroutine to its thread.
func (e env) write(f func(txn) error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	return e.commit(0, f)
}

// readAndKeepDatabases calls f in a read transaction. If f returns nil, the databases that f has
// opened stay open.
func (e env) readAndKeepDatabases(f func(txn) error) error { return e.commit(C.MDB_RDONLY, f) }

// commit calls f in a transaction, which it commits if f returns nil and aborts otherwise.
func (e env) commit(flags C.uint, f func(txn) error) error {
	var tx txn
	if err := errorOf(C.mdb_txn_begin(e.c, nil, flags, &tx.c)); err != nil {
		return err
	}
	ended := false
	defer func() {
		if !ended { // abort even if f panics; otherwise the next writer would wait for ever
			C.mdb_txn_abort(tx.c)
		}
	}()
	if err := f(tx); err != nil {
		return err
	}
	ended = true // a commit frees the transaction even if it fails
	rc, errno := C.mdb_txn_commit(tx.c)
	err := errorOf(rc)
	if err == syscall.EIO && errno == nil {
		return errShortWrite
	}
	return err
}

// id returns the ID of a write transaction, or of the last commit that a read transaction sees.
func (tx txn) id() uint64 { return uint64(C.mdb_txn_id(tx.c)) }

// open returns a named database, which stays open with the environment if the transaction is
// committed.
func (tx txn) open(name string, create bool) (database, error) {
	c := C.CString(name)
	defer C.free(unsafe.Pointer(c))
	flags := C.uint(0)
	if create {
		flags = C.MDB_CREATE
	}
	var db C.MDB_dbi
	err := errorOf(C.mdb_dbi_open(tx.c, c, flags, &db))
	return database(db), err
}

// get returns the value of a key, errNotFound if there is none.
func (tx txn) get(db database, key []byte) ([]byte, error) {
	i := C.raftmdb_get(tx.c, C.MDB_dbi(db), pointer(key), C.size_t(len(key)))
	return bytesOf(i.val), errorOf(i.rc)
}

// maxKey is the longest key of LMDB 0.9. It holds for 1.0 too, whose own limit varies with the size
// of a page.
const maxKey = 511

// put copies a key and its value into the database.
func (tx txn) put(db database, key, val []byte) error {
	if len(key) > maxKey {
		return errBadSize
	}
	return errorOf(C.raftmdb_put(tx.c, C.MDB_dbi(db), pointer(key), C.size_t(len(key)), pointer(val), C.size_t(len(val))))
}

// delete deletes a key, or returns errNotFound if there is none.
func (tx txn) delete(db database, key []byte) error {
	return errorOf(C.raftmdb_del(tx.c, C.MDB_dbi(db), pointer(key), C.size_t(len(key))))
}

// empty deletes all keys of a database, by freeing its pages.
func (tx txn) empty(db database) error { return errorOf(C.mdb_drop(tx.c, C.MDB_dbi(db), 0)) }

// each calls f with all keys and their values, in order.
func (tx txn) each(db database, f func(key, val []byte)) error {
	c, err := tx.cursor(db)
	if err != nil {
		return err
	}
	defer c.close()
	key, val, err := c.first()
	for ; err == nil; key, val, err = c.next() {
		f(key, val)
	}
	if err != errNotFound {
		return err
	}
	return nil
}

// hasFreePages reports whether at least n pages of the file are free.
func (tx txn) hasFreePages(n uint64) (bool, error) {
	c, err := tx.cursor(freeList)
	if err != nil {
		return false, err
	}
	defer c.close()
	var free uint64
	_, pages, err := c.first()
	for ; err == nil; _, pages, err = c.next() {
		if free += order.Uint64(pages); free >= n { // each list of pages begins with its length
			return true, nil
		}
	}
	if err != errNotFound {
		return false, err
	}
	return false, nil
}

// cursor is a position in a database. It must be closed before its transaction ends.
type cursor struct{ c *C.MDB_cursor }

func (tx txn) cursor(db database) (cursor, error) {
	var c cursor
	err := errorOf(C.mdb_cursor_open(tx.c, C.MDB_dbi(db), &c.c))
	return c, err
}

func (c cursor) close() { C.mdb_cursor_close(c.c) }

// Each move of a cursor returns the key and value at the new position, or errNotFound.

func (c cursor) first() (key, val []byte, err error) { return c.move(nil, C.MDB_FIRST) }
func (c cursor) last() (key, val []byte, err error)  { return c.move(nil, C.MDB_LAST) }
func (c cursor) next() (key, val []byte, err error)  { return c.move(nil, C.MDB_NEXT) }
func (c cursor) prev() (key, val []byte, err error)  { return c.move(nil, C.MDB_PREV) }

// seek moves to the first key that is not less than key.
func (c cursor) seek(key []byte) (found, val []byte, err error) { return c.move(key, C.MDB_SET_RANGE) }

func (c cursor) move(key []byte, op C.MDB_cursor_op) (found, val []byte, err error) {
	i := C.raftmdb_seek(c.c, pointer(key), C.size_t(len(key)), op)
	if err := errorOf(i.rc); err != nil {
		return nil, nil, err
	}
	return bytesOf(i.key), bytesOf(i.val), nil
}

// delete deletes the key at the cursor. The caller must reposition the cursor afterwards.
func (c cursor) delete() error { return errorOf(C.mdb_cursor_del(c.c, 0)) }

func pointer(b []byte) unsafe.Pointer { return unsafe.Pointer(unsafe.SliceData(b)) }

func bytesOf(v C.MDB_val) []byte { return unsafe.Slice((*byte)(v.mv_data), v.mv_size) }
