package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftadmin/internal/salvage"
)

// This file distinguishes lost or damaged files from files that a service keeps in its own format.
// If raftctl reports a directory as damaged, the operator is likely to delete it. raftctl therefore
// reports damage only if there is evidence that the files are, or were, in a format that raftctl
// knows.

// errUnknownLog means that raftctl has found no log. The service may keep the log in a store of its
// own.
var errUnknownLog = errors.New("no log was found in a format that raftctl knows")

// isUnknownLog reports whether err means that raftctl can't tell whether the log is intact.
func isUnknownLog(err error) bool {
	return errors.Is(err, errUnknownLog) || errors.Is(err, salvage.ErrUndecided) || errors.Is(err, bolterrors.ErrVersionMismatch)
}

// explainMissingLog returns the error for a directory that has snapshots but no log. The error
// reports the log as lost in two cases: if one of this library's log stores has left files behind,
// or if this library wrote the snapshots and no other file could be the log.
func (s *storePaths) explainMissingLog() error {
	entries, err := os.ReadDir(s.home)
	if err != nil {
		return fmt.Errorf("%w: %w", errUnknownLog, err)
	}
	var others []string
	hasTrace := false
	for _, e := range entries {
		path := filepath.Join(s.home, e.Name())
		inside, err := os.ReadDir(path)
		switch name := e.Name(); {
		case name == snapshotsDirName, name == snapshotsDirName+layout.ReserveSuffix, name == "lost+found":
		case name == layout.OwnSentinelName, strings.HasSuffix(name, boltSuffix+layout.ReserveSuffix), err == nil && hasOnlyLogLeftovers(inside):
			hasTrace = true
		case vfs.IsUnreadable(err):
			return err
		case err != nil || len(inside) > 0:
			others = append(others, name)
		}
	}
	switch {
	case hasTrace && s.usesFileSnapshots(), len(others) == 0 && s.hasOwnSnapshots():
		return errors.New("the directory has snapshots but no log: this server has lost its log, its term and its vote")
	case len(others) == 0:
		return fmt.Errorf("%w: if the service keeps its log in %s, the log is lost", errUnknownLog, s.home)
	}
	return fmt.Errorf("%w: the log is lost unless the service keeps it elsewhere, or in one of %.200q", errUnknownLog, others[:min(len(others), 10)])
}

// hasOnlyLogLeftovers reports whether a directory contains only the lock and reserve files of one
// of this library's log stores.
func hasOnlyLogLeftovers(inside []fs.DirEntry) bool {
	isData := func(e fs.DirEntry) bool {
		return !slices.Contains([]string{"lock", "lock.mdb", "reserve.tmp", "spare.tmp"}, e.Name())
	}
	return len(inside) > 0 && !slices.ContainsFunc(inside, isData)
}

// mayHaveOtherEncoding reports whether the log is a BoltDB file that this library has never
// written. Such a file may come from a fork of raft-boltdb, which uses the same buckets but may
// encode or encrypt the entries in its own way.
func (s *storePaths) mayHaveOtherEncoding() bool {
	return s.logKind == layout.Bolt && !layout.HasReserve(s.logPath)
}

// foreignSnapshots returns the path at which a known service keeps snapshots in its own format, or
// "" if there is no such path. Vault and OpenBao use their database, vault.db, as the snapshot.
// rqlite has one directory for each version of its snapshot format.
func (s *storePaths) foreignSnapshots() string {
	if s.home == "" {
		return ""
	}
	places := []string{"wsnapshots", "rsnapshots"}
	if home, err := filepath.Abs(s.home); err == nil && filepath.Base(home) == "raft" {
		places = append(places, "../vault.db")
	}
	for _, name := range places {
		if path := filepath.Join(s.home, name); exists(path) {
			return path
		}
	}
	return ""
}

// usesFileSnapshots reports whether the server is known to keep its snapshots in a
// FileSnapshotStore in this directory.
func (s *storePaths) usesFileSnapshots() bool {
	names, _ := s.snapshotNames() // checkSnapshots reports the error
	return s.hasOwnSnapshots() || slices.ContainsFunc(names, s.isFileSnapshot)
}

// hasOwnSnapshots reports whether this library's FileSnapshotStore has used the directory.
func (s *storePaths) hasOwnSnapshots() bool {
	names, _ := s.snapshotNames() // checkSnapshots reports the error
	return s.group != "" || layout.HasReserve(filepath.Join(s.home, snapshotsDirName)) ||
		slices.ContainsFunc(names, func(name string) bool { return bytes.Contains(s.snapshotMeta(name), []byte(`"MetaCRC"`)) })
}

// isFileSnapshot reports whether the named snapshot, which may be damaged, was written by the
// FileSnapshotStore of this library or of hashicorp/raft. Other stores name their snapshots in the
// same way, and most write a meta.json too, but their meta.json has no checksum of state.bin.
func (s *storePaths) isFileSnapshot(name string) bool {
	dir, meta := filepath.Join(s.snapshotsParent, snapshotsDirName, name), s.snapshotMeta(name)
	switch files, _ := os.ReadDir(dir); {
	case s.group != "", bytes.Contains(meta, []byte(`"CRC"`)):
		return true
	case exists(filepath.Join(dir, "state.bin")):
		return !json.Valid(meta) || s.hasOwnSnapshots()
	default:
		return len(files) == 0 && s.hasOwnSnapshots()
	}
}

// snapshotMeta returns the content of a snapshot's meta.json, as far as it can be read.
func (s *storePaths) snapshotMeta(name string) []byte {
	b, _ := os.ReadFile(filepath.Join(s.snapshotsParent, snapshotsDirName, name, "meta.json"))
	return b
}
