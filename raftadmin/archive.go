package raftadmin

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"time"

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
	if !meta.Time.IsZero() {
		fmt.Fprintf(c.out, "made    %s UTC\n", meta.Time.UTC().Format(time.DateTime))
	}
	fmt.Fprintf(c.out, "cluster %s\n", cmp.Or(meta.Cluster, "its ID is not known"))
	if meta.Group != "" {
		fmt.Fprintf(c.out, "group   %s\n", quote(meta.Group))
	}
	for _, s := range meta.Configuration.Servers {
		fmt.Fprintf(c.out, "member  %s  %s  %v\n", s.ID, s.Address, s.Suffrage)
	}
	return true
}

// backupMeta is the content of a backup's meta.json.
type backupMeta struct {
	raft.SnapshotMeta
	archive.Origin
}

// readArchive reads a backup to its end, which verifies the checksums, and returns its metadata.
func readArchive(path string) (meta backupMeta, err error) {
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
	if meta.Time.IsZero() && state.Packed.Unix() > 0 {
		meta.Time = state.Packed
	}
	return meta, nil
}
