package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftwal"
)

// store holds a node's log, its term and its vote.
type store interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

// A storeKind is one implementation of store. name is the store's file or directory within the
// node's data directory.
type storeKind struct {
	name string
	open func(dataDir, name string) (store, error)
}

// storeKinds maps the values of -store to their implementations. The build tag lmdb adds the LMDB
// store.
var storeKinds = map[string]storeKind{
	"bolt": {"raft.db", func(dir, name string) (store, error) { return raftboltdb.NewBoltStore(filepath.Join(dir, name)) }},
	"wal":  {"wal", func(dir, name string) (store, error) { return raftwal.Open(filepath.Join(dir, name)) }},
}

func storeNames() []string { return slices.Sorted(maps.Keys(storeKinds)) }

// openStore opens a node's store. It fails if the directory has a store of another kind, because
// with a new, empty store the node would forget votes and entries that other nodes rely on.
func openStore(dataDir, kind string) (store, error) {
	for _, other := range storeNames() {
		_, err := os.Lstat(filepath.Join(dataDir, storeKinds[other].name))
		if other != kind && !errors.Is(err, fs.ErrNotExist) {
			return nil, errors.Join(fmt.Errorf("%s holds a different kind of log store: start the node with -store %s", dataDir, other), err)
		}
	}
	return storeKinds[kind].open(dataDir, storeKinds[kind].name)
}
