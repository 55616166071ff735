package raftgroups

import (
	"github.com/hashicorp/raft/internal/budget"
	"github.com/hashicorp/raft/internal/hosthook"
	"github.com/hashicorp/raft/internal/vfs"
)

func init() {
	hosthook.Open = func(config any, disk vfs.FS) (any, error) { return open(config.(Config), disk) }
	hosthook.Budget = func(host any) *budget.Host { return budget.Of(host.(*Host).coordinator) }
}
