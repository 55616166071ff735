package raftgroups

import (
	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/vfs"
)

func init() {
	private.OpenHost = func(config any, disk vfs.FS) (any, error) { return open(config.(Config), disk) }
	private.AwaitedGroups = func(host any) ([]string, error) { return host.(*Host).groupsRequiredForReadiness() }
	private.TotalsOfHost = func(host any) *metrics.Totals { return host.(*Host).totals }
	private.BudgetOfHost = func(host any) *pacing.Budget { return private.BudgetOfCoordinator(host.(*Host).coordinator) }
}
