package raftstate

import (
	"bufio"
	"fmt"
	"io"

	"github.com/hashicorp/raft/internal/codec/archive"
)

// gzipMagic begins every backup, and no snapshot.
const gzipMagic = "\x1f\x8b"

// ReadState reads the service's state from a backup or a snapshot, without a cluster.
//
// A backup comes from [raft.Raft.Backup] or raftctl backup, which writes one for each group of a
// host. ReadState verifies its checksums. A snapshot comes from a [raft.SnapshotStore], or is the
// file state.bin in a server's directory, which has no checksum of its own.
//
// ReadState fails if the input is damaged, or is of another service or of a newer version.
func (m *Machine[S]) ReadState(r io.Reader) (state S, err error) {
	buffered := bufio.NewReader(r)
	start, err := buffered.Peek(len(gzipMagic))
	if err != nil && err != io.EOF {
		return state, fmt.Errorf("raftstate: %w", err)
	}
	if r = buffered; string(start) == gzipMagic {
		backup, err := archive.NewReader(r)
		if err != nil {
			return state, fmt.Errorf("raftstate: %w", err)
		}
		defer backup.Close()
		r = backup
	}
	img, err := m.readImage(r)
	if err != nil {
		return state, fmt.Errorf("raftstate: %w", err)
	}
	return img.State, nil
}
