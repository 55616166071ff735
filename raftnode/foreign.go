package raftnode

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file keeps a server from starting with a new, empty log while its real log is in the same
// directory in another format. Such a server would have forgotten its votes and its entries, and
// could become the leader without them.

// foreignLog is a log in Config.Dir that the default store does not open. Its Kind is layout.None
// if there is none.
type foreignLog struct {
	layout.Log
	dir, own string // dir is Config.Dir, and own is the directory of the default log store
}

// findForeignLog looks in dir for a log other than the default log. If there is such a log and the
// default log does not exist, findForeignLog returns an error. It creates no files.
func findForeignLog(dir string) (foreignLog, error) {
	dir = filepath.Clean(dir)
	f := foreignLog{dir: dir, own: filepath.Join(dir, layout.OwnName)}
	if _, err := os.Lstat(filepath.Join(dir, layout.BoltName)); err == nil {
		return f, fmt.Errorf("%s has a log in BoltDB, %s: open it with package raftboltdb and pass it as Store.Log, "+
			"or convert it with raftwal.Move into the subdirectory log, and then move %[2]s away", dir, layout.BoltName)
	}
	for _, home := range layout.Homes(dir) {
		for _, log := range layout.LogsIn(home) {
			switch {
			case vfs.IsSameFile(log.Path, f.own) && log.Kind == layout.WAL, log.Path == layout.SharedLog(dir):
			case log.Path == home && log.Kind == layout.LMDB:
				// This is a service's own LMDB database; a Raft log would be in the subdirectory
				// mdb.
			case log.Path == f.own:
				return f, fmt.Errorf("%s has a log of %s: rename that directory and start the server again; the server will then fail with instructions for converting the log", f.own, openers[log.Kind])
			case f.Kind == layout.None:
				f.Log = log
			}
		}
	}
	if _, err := os.Lstat(f.own); f.Kind != layout.None && errors.Is(err, fs.ErrNotExist) {
		return f, f.refusal()
	}
	return f, nil
}

// openers names the package that opens each kind of log.
var openers = map[layout.Kind]string{
	layout.WAL:      "package raftwal",
	layout.HashiWAL: "github.com/hashicorp/raft-wal",
	layout.Bolt:     "package raftboltdb",
	layout.LMDB:     "package raftmdb",
}

// refusal returns the error that keeps the server from starting beside a log that it would ignore,
// with the ways to use that log.
func (f foreignLog) refusal() error {
	home, hint := filepath.Dir(f.Path), ""
	if f.Path == f.dir {
		home = f.dir
	} else if home != f.dir {
		hint = fmt.Sprintf("set Dir to %s, where the snapshots belong; ", home)
	}
	return fmt.Errorf("%s has a log that this server would ignore, %s: %sopen it with %s and pass it as Store.Log, "+
		"or convert it once with raftwal.Move(%q, store) and then move it out of the directory",
		f.dir, f.Path, hint, openers[f.Kind], filepath.Join(home, layout.OwnName))
}

// judge returns an error if a foreign log exists and the default log is empty. If the default log
// has entries, judge only logs a warning about the foreign log.
func (f foreignLog) judge(own raft.LogStore, logger hclog.Logger) error {
	if f.Kind == layout.None {
		return nil
	}
	last, err := own.LastIndex()
	if err != nil {
		return err
	}
	if last == 0 {
		return fmt.Errorf("%w; %s has no entries: unless an earlier raftwal.Move created that directory, move the directory away before you call raftwal.Move", f.refusal(), f.own)
	}
	logger.Warn("the directory has another log, which is ignored: unless that log was converted with raftwal.Move, this server lacks its entries",
		"path", f.Path, "log-in-use", f.own)
	return nil
}

// problem describes a foreign log beside which the server runs.
func (f foreignLog) problem() error {
	return fmt.Errorf("the log %s is ignored: if raftwal.Move has converted it, move it out of the directory, and restart", f.Path)
}
