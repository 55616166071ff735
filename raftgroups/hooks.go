package raftgroups

import (
	"github.com/hashicorp/raft/internal/budget"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/vfs"
)

func init() {
	hostcall.OpenHost = func(config any, disk vfs.FS) (any, error) { return open(config.(Config), disk) }
	hostcall.BudgetOf = func(host any) *budget.Host { return budget.Of(host.(*Host).coordinator) }
}
