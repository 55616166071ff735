package raftadmin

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

	"github.com/hashicorp/raft/internal/hashiwal"
	"github.com/hashicorp/raft/internal/layout"
)

// This file tells files that are lost or damaged from files that a service keeps in its own way. An operator discards
// a damaged directory, so that verdict needs evidence that the files are, or were, in a format that raftctl knows.

// errUnknownLog is wrapped by the error for a log that is not found, and may be in a store of the service's own.
var errUnknownLog = errors.New("none is found in a format that raftctl knows")

// isUnknownLog reports whether an error of a log leaves open whether the log is intact.
func isUnknownLog(err error) bool {
	return errors.Is(err, errUnknownLog) || errors.Is(err, hashiwal.ErrUndecided) || errors.Is(err, bolterrors.ErrVersionMismatch)
}

// explainMissingLog returns the error for a directory with snapshots in which no log is found. The log counts as lost if
// a store of this library has left a trace, or if this library has written the snapshots and no other file can be the log.
func (s *stored) explainMissingLog() error {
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
		case name == snapshotsName, name == snapshotsName+layout.ReserveSuffix, name == "lost+found":
		case name == layout.OwnMarkName, strings.HasSuffix(name, boltSuffix+layout.ReserveSuffix), err == nil && isRestOfLog(inside):
			hasTrace = true
		case errors.Is(err, fs.ErrPermission):
			return err
		case err != nil || len(inside) > 0:
			others = append(others, name)
		}
	}
	switch {
	case hasTrace && s.usesFileSnapshots(), len(others) == 0 && s.hasOwnSnapshots():
		return errors.New("there are snapshots and no log: this server has lost it, and with it its term and its vote")
	case len(others) == 0:
		return fmt.Errorf("%w: if the service keeps it in %s, it is lost", errUnknownLog, s.home)
	}
	return fmt.Errorf("%w: it is lost unless the service keeps it elsewhere, or in one of %.200q", errUnknownLog, others[:min(len(others), 10)])
}

// isRestOfLog reports whether the files of a directory are the lock and the reserves of a log of this library.
func isRestOfLog(inside []fs.DirEntry) bool {
	isData := func(e fs.DirEntry) bool {
		return !slices.Contains([]string{"lock", "lock.mdb", "reserve.tmp", "spare.tmp"}, e.Name())
	}
	return len(inside) > 0 && !slices.ContainsFunc(inside, isData)
}

// mayHaveOtherEncoding reports whether the log is a database that only other libraries have written. Their forks keep the
// tables, and encode or encrypt the entries in their own way.
func (s *stored) mayHaveOtherEncoding() bool {
	return s.kind == layout.Bolt && !layout.HasReserve(s.log)
}

// foreignSnapshots returns the place in which a known service keeps its snapshots in its own format, or "". The state
// of Vault and OpenBao is its own snapshot; rqlite has a directory for each generation of its format.
func (s *stored) foreignSnapshots() string {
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

// usesFileSnapshots reports whether the server is known to keep its snapshots in a FileSnapshotStore here.
func (s *stored) usesFileSnapshots() bool {
	names, _ := s.snapshotNames() // checkSnapshots reports the error
	return s.hasOwnSnapshots() || slices.ContainsFunc(names, s.isFileSnapshot)
}

// hasOwnSnapshots reports whether the FileSnapshotStore of this library has worked here.
func (s *stored) hasOwnSnapshots() bool {
	names, _ := s.snapshotNames() // checkSnapshots reports the error
	return s.group != "" || layout.HasReserve(filepath.Join(s.home, snapshotsName)) ||
		slices.ContainsFunc(names, func(name string) bool { return bytes.Contains(s.snapshotMeta(name), []byte(`"MetaCRC"`)) })
}

// isFileSnapshot reports whether a FileSnapshotStore of any library has written a snapshot, which may be damaged. Other
// stores name their snapshots in the same way, and most have a meta.json, but without the checksum of state.bin.
func (s *stored) isFileSnapshot(name string) bool {
	dir, meta := filepath.Join(s.snapshots, snapshotsName, name), s.snapshotMeta(name)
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
func (s *stored) snapshotMeta(name string) []byte {
	b, _ := os.ReadFile(filepath.Join(s.snapshots, snapshotsName, name, "meta.json"))
	return b
}
