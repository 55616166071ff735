// Package lmdbhook lets package raftadmin open LMDB stores without depending on cgo. Package
// raftmdb sets [Open] in every program that links it.
package lmdbhook

import (
	"errors"
	"io"

	"github.com/hashicorp/raft"
)

// Store is an open LMDB store.
type Store interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// Open opens the store whose data.mdb is in dir. If readOnly is set, it creates and changes no
// file. Open is nil if the program does not link raftmdb.
var Open func(dir string, readOnly bool) (Store, error)

// ErrLocked is raftmdb.ErrLocked, which Open returns for a directory that is in use.
var ErrLocked = errors.New("raftmdb: the directory is in use by another process or another store of this one: stop that, or use another directory")
