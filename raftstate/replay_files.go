package raftstate

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/sharedlog"
	"github.com/hashicorp/raft/internal/stablekeys"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/raftwal"
)

// This file opens the stores of a stopped server for Machine.Replay, without changing a file.

// serverFiles are the stores of a stopped server, or of one group of a stopped host.
type serverFiles struct {
	log interface {
		raft.LogStore
		raft.StableStore
	}
	snapshots raft.SnapshotStore
	closers   []func() error // In the order of opening.
}

var errInUse = errors.New("the directory is in use by a running server: stop it first, because a copy that is made while it runs is not usable either")

// conversionAdvice ends the errors about a log that Replay cannot read.
const conversionAdvice = "convert it with raftwal.Move into the subdirectory log of a new directory, and copy the directory snapshots there"

// openServerFiles opens the stores in dir, and keeps a server from starting on them.
func openServerFiles(dir string) (*serverFiles, error) {
	if dir == "" {
		return nil, errors.New("no directory is given")
	}
	dir = filepath.Clean(vfs.Absolute(dir))
	f := new(serverFiles)
	var err error
	if host := filepath.Dir(filepath.Dir(dir)); filepath.Base(filepath.Dir(dir)) == "groups" && layout.IsHostDir(host) {
		err = f.openGroupLog(host, dir)
	} else {
		err = f.openServerLog(dir)
	}
	if err == nil {
		err = f.openSnapshots(dir)
	}
	if err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

// close closes the stores, and unlocks their directory.
func (f *serverFiles) close() {
	for _, closer := range slices.Backward(f.closers) {
		_ = closer() // Nothing was written.
	}
}

func (f *serverFiles) lock(logDir string) error {
	unlock, err := wal.LockForReading(logDir, errInUse)
	if err == nil {
		f.closers = append(f.closers, unlock)
	}
	return err
}

// openServerLog opens the log in the directory of a single server.
func (f *serverFiles) openServerLog(dir string) error {
	path, err := findLog(dir)
	if err != nil {
		return err
	}
	if err := f.lock(path); err != nil {
		return err
	}
	opened, err := private.OpenLog(vfs.ReadOnly{}, path)
	if err != nil {
		return err
	}
	log := opened.(*raftwal.Store)
	f.log, f.closers = log, append(f.closers, log.Close)
	// Without the stable store, a snapshot that the server has refused would pass for its own.
	if _, err := log.GetUint64(stablekeys.CurrentTerm); err != nil {
		return fmt.Errorf("the log %s has no term: use the directory of a server that has joined its cluster; "+
			"if the stable store is separate, embed it and the log in one struct, %s", path, conversionAdvice)
	}
	return nil
}

// findLog returns the directory of the raftwal.Store in the directory of a single server.
func findLog(dir string) (string, error) {
	if _, err := os.ReadDir(dir); err != nil {
		return "", fmt.Errorf("name the directory of a stopped server: %w", err)
	}
	if layout.IsHostDir(dir) {
		return "", fmt.Errorf("this is the directory of a host: name that of one of its groups, in %s", filepath.Join(dir, "groups"))
	}
	logs, own := layout.LogsIn(dir), layout.Log{Path: filepath.Join(dir, layout.OwnName), Kind: layout.WAL}
	if _, err := os.ReadDir(own.Path); vfs.IsUnreadable(err) { // LogsIn skips what it cannot read.
		return "", err
	}
	// The sentinel file says that the server uses its default log, whatever lies beside that.
	if !isMissing(filepath.Join(dir, layout.OwnSentinelName)) {
		if !slices.Contains(logs, own) {
			return "", fmt.Errorf("the log %s is missing or empty: mount its volume, or copy it too, following links; "+
				"if it is lost, ReadState reads a snapshot's state.bin", own.Path)
		}
		return own.Path, nil
	}
	switch {
	case len(logs) == 0:
		return "", fmt.Errorf("the directory has no log: name the Config.Dir of a server that has run, or a group's directory within that of its host; "+
			"if the log is in a store of your own, %s", conversionAdvice)
	case len(logs) > 1:
		return "", fmt.Errorf("the directory has several logs, such as %s and %s: open the one that the server uses, %s", logs[0].Path, logs[1].Path, conversionAdvice)
	case logs[0].Kind != layout.WAL:
		return "", fmt.Errorf("the log %s is not one of package raftwal: open a copy of it, %s", logs[0].Path, conversionAdvice)
	case logs[0].Path == dir && isMissing(filepath.Join(dir, snapshotsDir)):
		return "", errors.New("this is only a log: name the directory above it, which has the snapshots too")
	}
	return logs[0].Path, nil
}

// openGroupLog opens a host's shared log, and in it the store of the group whose directory is dir.
func (f *serverFiles) openGroupLog(host, dir string) error {
	if err := f.lock(layout.SharedLog(host)); err != nil {
		return err
	}
	shared, err := sharedlog.Open(layout.SharedLog(host), sharedlog.Options{ReadOnly: true})
	if err != nil {
		return err
	}
	f.closers = append(f.closers, shared.Close)
	for _, group := range shared.Groups() {
		if layout.GroupDir(host, group) == dir {
			f.log, err = shared.Store(group)
			return err
		}
	}
	return fmt.Errorf("the host has no such group: name one of the directories in %s", filepath.Dir(dir))
}

const snapshotsDir = "snapshots"

// openSnapshots opens the snapshots in dir. A whole log needs none.
func (f *serverFiles) openSnapshots(dir string) error {
	if isMissing(filepath.Join(dir, snapshotsDir)) {
		f.snapshots = raft.NewDiscardSnapshotStore()
		first, err := f.log.FirstIndex()
		if first > 1 {
			return fmt.Errorf("the log begins with entry %d, and the directory %s is missing: put it back; "+
				"if the snapshots are in a store of your own, copy them into a raft.FileSnapshotStore there", first, snapshotsDir)
		}
		return err
	}
	opened, err := private.OpenSnapshots(vfs.ReadOnly{}, dir, 1)
	if err == nil {
		f.snapshots = opened.(raft.SnapshotStore)
	}
	return err
}

func isMissing(path string) bool {
	_, err := os.Lstat(path)
	return errors.Is(err, fs.ErrNotExist)
}
