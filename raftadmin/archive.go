package raftadmin

import (
	"encoding/json"
	"fmt"
	"io"
	"os"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
)

// This file verifies backup archives for raftctl inspect.

// isArchive reports whether a file looks like a backup, that is, begins with gzip's magic number.
func isArchive(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	b := make([]byte, 2)
	_, err = io.ReadFull(f, b)
	return err == nil && b[0] == 0x1f && b[1] == 0x8b
}

// inspectArchive verifies a backup and prints its metadata, or the damage found. It reports whether the backup
// is intact.
func (c *command) inspectArchive(path string) (isWhole bool) {
	meta, err := readArchive(path)
	if err != nil {
		fmt.Fprintf(c.out, "%s IS DAMAGED: %v\n", path, err)
		return false
	}
	fmt.Fprintf(c.out, "%s is a whole backup, up to entry %d, of term %d: %d bytes.\n", path, meta.Index, meta.Term, meta.Size)
	for _, s := range meta.Configuration.Servers {
		fmt.Fprintf(c.out, "member  %s  %s  %v\n", s.ID, s.Address, s.Suffrage)
	}
	return true
}

// readArchive reads a backup to its end, which verifies the checksums, and returns its metadata.
func readArchive(path string) (meta raft.SnapshotMeta, err error) {
	f, err := os.Open(path)
	if err != nil {
		return meta, err
	}
	defer f.Close()
	state, err := archive.NewReader(f)
	if err != nil {
		return meta, err
	}
	if _, err := io.Copy(io.Discard, state); err != nil {
		return meta, err
	}
	if err := json.Unmarshal(state.Meta, &meta); err != nil {
		return meta, fmt.Errorf("its metadata: %w", err)
	}
	if meta.Size != state.Size {
		return meta, fmt.Errorf("its state has %d bytes, and should have %d", state.Size, meta.Size)
	}
	return meta, nil
}
