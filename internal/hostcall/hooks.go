package hostcall

import (
	"github.com/hashicorp/raft/internal/budget"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file has hooks through which the packages in the testing directory reach the internals of a raftgroups.Host. Package
// raftgroups sets the hooks.

// OpenHost starts a *raftgroups.Host on the given file system. config must be a raftgroups.Config. The file system may have
// two optional methods: Space() vfs.Space reports the disk space, and SegmentSize() int64 sets the size of the shared log's
// files.
var OpenHost func(config any, disk vfs.FS) (any, error)

// BudgetOf returns the memory budget of a *raftgroups.Host.
var BudgetOf func(host any) *budget.Host
