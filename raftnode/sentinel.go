package raftnode

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// This file keeps a server without peers in Join from founding a new cluster while its log is away,
// such as on a volume that is not mounted. The sentinel file, which is beside the log's directory,
// says that the log must exist.

// sentinelText is the content of a sentinel file that was written after the server's ID. Release 6
// and earlier write an empty file, before the ID.
const sentinelText = "The log of this server is in the directory log.\n"

// updateSentinelFile maintains the sentinel file in dir, a marker which tells later starts that a
// log must exist. It creates the file if the server uses the default log store, and removes the
// file otherwise. The caller must have written the server's ID to that store, because a later start
// takes an empty store for a lost one. A server must start on a full disk, so a failed creation is
// repeated in the background.
func (n *Node) updateSentinelFile(dir string, usesDefaultLog bool) {
	sentinel := filepath.Join(dir, layout.OwnSentinelName)
	if !usesDefaultLog {
		if dir != "" {
			_ = os.Remove(sentinel)
		}
		return
	}
	// An empty file, as release 6 and earlier write it, is replaced.
	if info, err := os.Stat(sentinel); err == nil && info.Size() > 0 {
		return
	}
	if err := writeSentinel(sentinel); err != nil {
		n.closeWithNode(layout.Every(layout.WatchInterval, nil, func(<-chan struct{}) {
			if err != nil {
				err = writeSentinel(sentinel)
			}
		}))
	}
}

// writeSentinel makes a new sentinel file. It does not write to an old one, which may have another
// hard link. An empty file is better than none, so a failed write does not keep it from its name.
func writeSentinel(name string) error {
	next := name + wal.TmpSuffix
	_ = os.Remove(next) // a crash may have left it
	f, err := wal.OS.Create(next)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(sentinelText))
	return errors.Join(err, f.Sync(), f.Close(), os.Rename(next, name), wal.OS.SyncDir(filepath.Dir(name)))
}

// expectsLog reports whether a missing or empty default log store must fail the start. That is so
// if the sentinel file, a marker beside the log's directory, shows that there has been a log. The
// check keeps a server from bootstrapping a new cluster of one, so it is not made if Config.Join
// lists another server.
func (c *Config) expectsLog() bool {
	sentinel, err := os.Stat(filepath.Join(c.Dir, layout.OwnSentinelName))
	hasPeers := slices.ContainsFunc(c.Join, func(address string) bool { return address != c.Join[0] })
	if err != nil || hasPeers {
		return false
	}
	// There is one exception. Release 6 and earlier write an empty sentinel file before the log has
	// any content, so a failed first start leaves that file, the log's lock file, and no snapshot.
	// Such a server may start again. The lock file tells this case from a log whose volume is not
	// mounted, which must fail the start.
	_, lockErr := os.Stat(filepath.Join(c.Dir, layout.OwnName, wal.LockName))
	snapshots, _ := os.ReadDir(filepath.Join(c.Dir, "snapshots"))
	isFailedFirstStart := sentinel.Size() == 0 && lockErr == nil && len(snapshots) == 0
	return !isFailedFirstStart
}

// checkLogHasFiles returns an error if the default log store, in the subdirectory layout.OwnName of
// c.Dir, has no segment files. The caller knows that there has been a log. The check must precede
// the opening of the log, which would create its directory or write into a bare mount point.
func (c *Config) checkLogHasFiles() error {
	entries, err := os.ReadDir(filepath.Join(c.Dir, layout.OwnName))
	isSegment := func(e fs.DirEntry) bool { return filepath.Ext(e.Name()) == wal.Suffix }
	switch {
	case vfs.IsUnreadable(err):
		return err
	case !slices.ContainsFunc(entries, isSegment):
		return c.lostLogError()
	}
	return nil
}

// checkLogHasState returns an error if the open log has neither an ID, nor a term, nor an entry.
// The caller knows that the directory has had a log, so an empty one means that it was lost.
func (c *Config) checkLogHasState() error {
	if id, err := c.storedID(); err != nil || id != "" {
		return err
	}
	if exists, err := raft.HasExistingState(c.Store.Log, c.Store.Stable, raft.NewDiscardSnapshotStore()); err != nil || exists {
		return err
	}
	return c.lostLogError()
}

// lostLogError returns the error, with the operator's options, for a log that is missing although
// a marker file (the sentinel) shows that the directory has had one.
func (c *Config) lostLogError() error {
	return fmt.Errorf("%s has had a log, as the file %s shows, but %s is missing or empty: mount the log's volume there, or put its files back. "+
		"If the log is lost, keep the directory, whose snapshots may be the last copy of the data. "+
		"To start from the newest snapshot and lose all later writes, delete %[2]s and set Config.ID to the server's ID, with Config.Join empty; "+
		"only the sole server of a cluster may do that, because the server forgets its votes once it has lost its StableStore. "+
		"To start over on purpose, without that data, move all files out of the directory, and start on the empty directory",
		c.Dir, layout.OwnSentinelName, filepath.Join(c.Dir, layout.OwnName))
}
