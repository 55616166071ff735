//go:build lmdb

package disks

import "github.com/hashicorp/raft/raftmdb"

func init() {
	stores["raftmdb"] = func(dir string) (store, error) { return raftmdb.NewMDBStore(dir) }
}
