package main

import (
	"errors"
	"fmt"
	"io"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A node holds the disk and the state machine of the leader or of a follower.
type node struct {
	spec
	disk    *disk
	machine *load.Machine
}

func newNode(s spec) (*node, error) {
	d, err := openDisk(s)
	if err != nil {
		return nil, fmt.Errorf("creating the file of node %d: %w", s.Index, err)
	}
	return &node{s, d, load.NewMachine()}, nil
}

// Report implements [load.Remote]. The report's usage holds only the flushes, because CPU time and
// memory are measured per process, not per node.
func (n *node) Report() (load.Report, error) {
	return load.Report{State: n.machine.State(), Usage: load.Usage{Flushes: n.disk.flushes.Load()}}, nil
}

// follow runs the node as a follower until the leader closes the connection. The follower
// acknowledges each flushed frame with one byte. Frames that arrive together share a flush.
func (n *node) follow(leader socket) error {
	const maxFrames = 16
	buf := newBuffer(max(n.FrameSize, min(maxFrames*n.FrameSize, 4<<20)))
	acks := make([]byte, len(buf)/frameHeader)
	for filled := 0; ; {
		got, err := leader.read(buf[filled:])
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		filled += got
		frames, length, err := verifyFrames(buf[:filled])
		if err != nil {
			return err
		}
		if frames == 0 {
			continue
		}
		if err := n.disk.flush(buf[:length]); err != nil {
			return err
		}
		if err := leader.write(acks[:frames]); err != nil {
			return err
		}
		applyFrames(buf[:length], n.machine)
		filled = copy(buf, buf[length:filled])
	}
}
