//go:build checkout

package main

import (
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/vfs"
)

// snapshotBySize treats the service's FileSnapshotStore as raftnode treats its own, but with limits
// that a history reaches within seconds.
func (s *service) snapshotBySize() {
	private.WatchSpace(s.snaps, vfs.SpaceWatch{Measure: s.measureDisk, LimitsLog: true})
	private.SnapshotBySize(s.snaps, pacing.SnapshotRule{Threshold: s.conf.SnapshotThreshold, Trailing: s.conf.TrailingLogs, ShortLog: 4 << 10})
}

// measureDisk reports a disk on which a snapshot must leave 2 MiB. The fault "lowdisk" makes the
// disk tight or low, depending on the size of the state.
func (s *service) measureDisk() vfs.Space {
	if s.faults.has(s.id, "lowdisk") {
		return vfs.Space{Total: 32 << 20, Free: 2<<20 + 64<<10}
	}
	return vfs.Space{Total: 32 << 20, Free: 24 << 20}
}
