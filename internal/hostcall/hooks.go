package hostcall

import (
	"github.com/hashicorp/raft/internal/budget"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file gives the packages below testing access to the inside of a host. Package raftgroups sets the functions.

// OpenHost starts a *raftgroups.Host with a raftgroups.Config on a file system. The file system may have the methods
// Space() vfs.Space, and SegmentSize() int64 for the size of the files of the shared log.
var OpenHost func(config any, disk vfs.FS) (any, error)

// BudgetOf returns the memory budget of a *raftgroups.Host.
var BudgetOf func(host any) *budget.Host
