// Package simhost starts and kills hosts for tests of crash recovery. A host is a process that runs
// many Raft groups with package raftgroups. Here its real code runs inside the test, on a simulated
// disk and network. A kill takes both away first, so that the host can't shut down cleanly.
package simhost

import (
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simserver"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftgroups"
)

// Open starts a server as a host in [simdisk.Dir], without opening any of its groups.
func Open(s *simserver.Server, config raftgroups.Config, files vfs.FS) (*raftgroups.Host, error) {
	config.ID, config.Stream, config.TLS, config.Logger = s.ID, s.Stream, s.TLS, s.Logger
	config.Dir = simdisk.Dir
	opened, err := private.OpenHost(config, files)
	if err != nil {
		return nil, err
	}
	host := opened.(*raftgroups.Host)
	s.Shutdown = host.Close
	return host, nil
}

// OpenGroup opens a group on the server's host, which joins it unless it is among the founders.
func OpenGroup(s *simserver.Server, host *raftgroups.Host, group string, fsm raft.FSM,
	founders []string) error {
	open := host.Join
	if slices.Contains(founders, s.ID) {
		open = host.Open
	}
	node, err := open(group, fsm, founders...)
	if err == nil {
		s.Raft = node.Raft
	}
	return err
}

// Process is a host on a [simdisk.Disk], from one start until it stops.
type Process struct {
	*raftgroups.Host
	Kill func() // takes the port and the disk from the process, and then ends it
}

// Start calls Open for the server that config describes. config must have a Stream.
func Start(config raftgroups.Config, disk *simdisk.Disk) (*Process, error) {
	s := &simserver.Server{ID: config.ID, Stream: config.Stream, TLS: config.TLS, Logger: config.Logger}
	host, err := Open(s, config, disk.FS())
	if err != nil {
		return nil, err
	}
	return &Process{host, func() { s.Kill(func() { disk.Detach() }) }}, nil
}
