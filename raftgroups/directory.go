package raftgroups

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// This file refuses a directory that is not this host's, or whose log is away, such as on a volume
// that is not mounted.

// The sentinel file is beside the shared log's directory. It says that the host has run a group
// without other hosts, so that its log may be the only copy of that group.
const (
	sentinelName = "shared.sole"
	sentinelText = "The directory shared has the log of a group that may exist on no other host.\n"
)

// keyID is the StableStore key under which package raftnode keeps the server's ID.
var keyID = []byte("ServerID")

// checkDir returns an error if Config.Dir holds the data of a standalone server, because the host
// would ignore that data, or if it has the sentinel file but no log. The check must precede the
// opening of the log, which would write into a bare mount point.
func (h *Host) checkDir() error {
	dir, log := h.config.Dir, layout.SharedLog(h.config.Dir)
	entries, err := h.files.ReadDir(dir)
	has := func(name string) bool {
		return slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return e.Name() == name })
	}
	if has("snapshots") && !has(filepath.Base(log)) {
		return fmt.Errorf("%s is the directory of a single server: give the host a separate directory, and copy the server's state into a group with Backup and RestoreBackup", dir)
	}
	if err != nil || !has(sentinelName) {
		return err
	}
	h.hasSentinel.Store(true)
	files, err := h.files.ReadDir(log)
	switch {
	case vfs.IsUnreadable(err):
		return err
	case slices.ContainsFunc(files, func(e fs.DirEntry) bool { return filepath.Ext(e.Name()) == wal.Suffix }):
		return nil
	}
	return fmt.Errorf("%s has had a group without other hosts, as the file %s shows, but %s is missing or empty: mount the log's volume there, or put its files back. "+
		"If the log is lost, keep the directory, whose snapshots may be the last copy of the data, and start the host on a new one", dir, sentinelName, log)
}

// writeSentinel creates the sentinel file, unless it exists. The log must have been written to.
// A group must start on a full disk, so an error only makes the next call try again.
func (h *Host) writeSentinel() {
	if h.hasSentinel.Swap(true) {
		return
	}
	f, err := h.files.Create(filepath.Join(h.config.Dir, sentinelName))
	if err == nil {
		_, err = f.Write([]byte(sentinelText))
		err = errors.Join(err, f.Sync(), f.Close(), h.files.SyncDir(h.config.Dir))
	}
	h.hasSentinel.Store(err == nil)
}

// noteIfAlone writes the sentinel file if a group has shrunk to this host.
func (h *Host) noteIfAlone(group raft.Status) {
	if len(group.Members) == 1 && group.Members[0].ID == group.ID {
		h.writeSentinel()
	}
}

// checkNew returns an error if a group of which the log has nothing has been here before. Its
// directory shows that, because it is created after the group's first write to the log, and removed
// before the last. The check protects a host that has no sentinel file, or has a new log already.
func (r replica) checkNew() error {
	if _, err := r.files.ReadDir(r.dir); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return fmt.Errorf("this host has had the group, as %s shows, but the shared log has nothing of it: mount the log's volume, or put its files back. "+
		"If the log is lost, copy that directory, whose snapshots may be the last copy of the data; "+
		"then call Remove, and Join if another host has the group, or else Open to start over without its data", r.dir)
}

// checkID returns an error if the stored groups belong to another host. Earlier releases could
// store groups under several IDs; any of those is accepted.
func (h *Host) checkID() error {
	var other string
	for _, group := range h.Groups() {
		var id string
		// A damaged group has no ID, and fails when it is opened.
		_ = h.withReplica(group, func(r replica) (err error) { id, err = r.text(keyID); return err })
		if id == h.config.ID {
			return nil
		} else if id != "" {
			other = id
		}
	}
	if other == "" {
		return nil
	}
	return fmt.Errorf("%s is the directory of the host %q, but Config.ID is %q: an ID never changes, so set Config.ID to the stored one; "+
		"a new host needs an empty directory of its own", h.config.Dir, other, h.config.ID)
}
