package layout

import (
	"errors"
	"io"

	"github.com/hashicorp/raft"
)

// This file lets package raftadmin open LMDB stores without depending on cgo. Package
// raftmdb sets [OpenLMDB] in every program that links it.

// LMDBStore is an open LMDB store.
type LMDBStore interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// OpenLMDB opens the store whose data.mdb is in dir. If readOnly is set, it creates and changes no
// file. Open is nil if the program does not link raftmdb.
var OpenLMDB func(dir string, readOnly bool) (LMDBStore, error)

// ErrLocked is raftmdb.ErrLocked, which Open returns for a directory that is in use.
var ErrLMDBLocked = errors.New("raftmdb: the directory is in use by another process or another store of this one: stop that, or use another directory")
