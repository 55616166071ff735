// Package hosthook gives the packages below testing access to the inside of a host. Package raftgroups sets the functions.
package hosthook

import (
	"github.com/hashicorp/raft/internal/budget"
	"github.com/hashicorp/raft/internal/vfs"
)

// Open starts a *raftgroups.Host with a raftgroups.Config on a file system. That may have the methods Space() vfs.Space,
// and SegmentSize() int64 for the size of the files of the shared log.
var Open func(config any, disk vfs.FS) (any, error)

// Budget returns the budget of a *raftgroups.Host.
var Budget func(host any) *budget.Host
