package raftgroups

import (
	"github.com/hashicorp/raft/internal/node/budget"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/telemetry/totals"
	"github.com/hashicorp/raft/internal/vfs"
)

func init() {
	private.OpenHost = func(config any, disk vfs.FS) (any, error) { return open(config.(Config), disk) }
	private.AwaitedGroups = func(host any) ([]string, error) { return host.(*Host).groupsRequiredForReadiness() }
	private.TotalsOfHost = func(host any) *totals.Totals { return host.(*Host).totals }
	private.BudgetOfHost = func(host any) *budget.Host { return private.BudgetOfCoordinator(host.(*Host).coordinator) }
}
