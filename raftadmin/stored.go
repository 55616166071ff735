package raftadmin

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/lmdbhook"
	"github.com/hashicorp/raft/internal/sharedlog"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftwal"
)

// This file locates and opens a server's files. It recognizes them by content, because services choose the names.

// stored holds the paths of a server's log and snapshots.
type stored struct {
	log       string // directory of a raftwal.Store or of LMDB, or a BoltDB file; empty if there is no log
	isBolt    bool
	isLMDB    bool
	group     string // the Raft group to read if log is the shared log of a raftgroups.Host; otherwise empty
	snapshots string // parent of the directory "snapshots"; empty if there is none
	isPart    bool   // the user has named only the log, so the snapshots may be elsewhere
}

// logStore is a store for both the log and the stable values.
type logStore interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

const (
	snapshotsName = "snapshots"
	boltName      = "raft.db"
	boltSuffix    = ".db"
	lmdbName      = "data.mdb"
	lmdbDirName   = "mdb"
)

// findStored locates the files of a server. path is the server's directory, or its log.
func findStored(path, group string) (s stored, err error) {
	info, err := os.Stat(path)
	if err != nil {
		return s, err
	}
	if group != "" || isHostDir(path) {
		return findGroup(path, group)
	}
	dir := path
	if !info.IsDir() {
		dir = filepath.Dir(path)
	}
	if exists(filepath.Join(dir, snapshotsName)) {
		s.snapshots = dir
	}
	if !info.IsDir() && info.Name() != lmdbName {
		s.log, s.isBolt, s.isPart = path, true, s.snapshots == ""
		if filepath.Ext(path) != boltSuffix && !hasBoltMark(path) {
			return s, fmt.Errorf("%s is neither a log nor a backup: name the directory of the server", path)
		}
		return s, nil
	}
	logs := logsIn(dir)
	switch {
	case len(logs) > 1:
		return s, fmt.Errorf("%s has several logs: name the one that the server uses: %s", dir, strings.Join(logs, ", "))
	case len(logs) == 1 && logs[0] == dir && isHostDir(filepath.Join(dir, "..")):
		return s, fmt.Errorf("%s is the shared log of a host: name the directory above it", dir)
	case len(logs) == 1:
		s.log, s.isBolt = logs[0], strings.HasSuffix(logs[0], boltSuffix)
		if s.isLMDB = exists(filepath.Join(s.log, lmdbName)); s.isLMDB && lmdbhook.Open == nil {
			return s, fmt.Errorf("%s has its log in LMDB, which this program can't open: use a program that imports "+
				"github.com/hashicorp/raft/raftmdb and calls raftadmin.Main, built with cgo", dir)
		}
		if s.log == dir && s.snapshots == "" {
			if parent := filepath.Join(dir, ".."); exists(filepath.Join(parent, snapshotsName)) {
				s.snapshots = parent
			}
			s.isPart = s.snapshots == ""
		}
	case s.snapshots == "":
		return s, fmt.Errorf("%s has no files of a server: neither a log (a directory with files named *.wal, or a file %s) nor a directory named %s",
			dir, boltName, snapshotsName)
	}
	return s, nil
}

// logsIn returns the paths of all logs in dir, including dir itself if it is a directory of raftwal or LMDB.
func logsIn(dir string) (logs []string) {
	below, _ := filepath.Glob(filepath.Join(escapeGlob(dir), "*"))
	for _, d := range append([]string{dir}, below...) {
		segments, _ := filepath.Glob(filepath.Join(escapeGlob(d), "*.wal"))
		isLMDB := (d == dir || filepath.Base(d) == lmdbDirName) && exists(filepath.Join(d, lmdbName))
		if isLMDB || len(segments) > 0 || exists(filepath.Join(d, "closed")) {
			logs = append(logs, d)
		}
	}
	files, _ := filepath.Glob(filepath.Join(escapeGlob(dir), "*"+boltSuffix))
	for _, f := range files {
		if filepath.Base(f) == boltName || hasBoltMark(f) { // a service may have other files with this suffix
			logs = append(logs, f)
		}
	}
	return logs
}

func escapeGlob(path string) string {
	return strings.NewReplacer("*", `\*`, "?", `\?`, "[", `\[`).Replace(path)
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// hasBoltMark reports whether a file contains BoltDB's magic number, which is stored in each of the first two pages.
func hasBoltMark(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	b := make([]byte, 64<<10)
	n, _ := io.ReadFull(f, b)
	return bytes.Contains(b[:n], binary.NativeEndian.AppendUint32(nil, 0xED0CDAED))
}

// errInUse means that a running server holds an exclusive lock on the log.
var errInUse = errors.New("is in use by a server that runs")

func (s *stored) inUse() error {
	return fmt.Errorf("%s %w: ask that with raftctl status ADDR, or stop it first. A copy that is made meanwhile is of no use", s.log, errInUse)
}

// readLog opens the log read-only. A raftwal.Store may be in use by a running server.
func (s *stored) readLog() (logStore, error) {
	if s.log == "" {
		return nil, errors.New("there are snapshots and no log: this server has lost it, and with it its term and its vote")
	}
	if s.group != "" {
		return s.openGroup(sharedlog.Options{ReadOnly: true})
	}
	if s.isLMDB {
		store, err := lmdbhook.Open(s.log, true)
		if errors.Is(err, lmdbhook.ErrLocked) {
			return nil, s.inUse()
		}
		return store, err
	}
	if !s.isBolt {
		store, err := vfs.OpenLog(vfs.ReadOnly{}, s.log)
		if err != nil {
			return nil, err
		}
		return store.(*raftwal.Store), nil
	}
	if info, err := os.Stat(s.log); err == nil && info.Size() == 0 {
		return nil, fmt.Errorf("%s is empty", s.log)
	}
	store, err := raftboltdb.New(raftboltdb.Options{Path: s.log, BoltOptions: &bbolt.Options{ReadOnly: true, Timeout: lockTimeout}})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return nil, s.inUse()
	}
	if err != nil {
		return nil, err
	}
	return store, nil
}

// lockTimeout is how long to wait for the lock of a BoltDB file, which another tool may hold briefly.
const lockTimeout = 200 * time.Millisecond

// readSnapshots opens the snapshot store read-only.
func (s *stored) readSnapshots() (raft.SnapshotStore, error) {
	if s.snapshots == "" {
		return raft.NewDiscardSnapshotStore(), nil
	}
	store, err := vfs.OpenSnapshots(vfs.ReadOnly{}, s.snapshots, 1)
	if err != nil {
		return nil, err
	}
	return store.(*raft.FileSnapshotStore), nil
}

// snapshotNames returns the names of all finished snapshots, including damaged ones.
func (s *stored) snapshotNames() (names []string, err error) {
	if s.snapshots == "" {
		return nil, nil
	}
	entries, err := os.ReadDir(filepath.Join(s.snapshots, snapshotsName))
	for _, e := range entries {
		var term, index, msec uint64
		if _, err := fmt.Sscanf(e.Name(), "%d-%d-%d", &term, &index, &msec); err == nil && e.Name() == fmt.Sprintf("%d-%d-%d", term, index, msec) {
			names = append(names, e.Name())
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	return names, err
}
