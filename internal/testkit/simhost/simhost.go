// Package simhost starts and kills hosts for tests of crash recovery. A host is a process that runs
// many Raft groups with package raftgroups. Here its real code runs inside the test, on a simulated
// disk and network. A kill takes both away first, so that the host can't shut down cleanly.
package simhost

import (
	"context"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/raftgroups"
)

// Process is a host from one start until it stops.
type Process struct {
	*raftgroups.Host
	disk   *simdisk.Disk
	stream raft.StreamLayer
}

// Start opens a host in [simdisk.Dir], and none of its groups. config must have a Stream.
func Start(config raftgroups.Config, disk *simdisk.Disk) (*Process, error) {
	config.Dir = simdisk.Dir
	host, err := private.OpenHost(config, disk.FS())
	if err != nil {
		return nil, err
	}
	return &Process{host.(*raftgroups.Host), disk, config.Stream}, nil
}

// Kill takes the disk and the port from the process, and then ends it.
func (p *Process) Kill() {
	p.disk.Detach()
	p.stream.Close()
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.Close(ctx) // fails, because the disk is detached
}
