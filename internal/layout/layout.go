// Package layout knows a server's directory: which logs it has, which settings may open it, and
// whether its files are still there. It imports no database package.
package layout

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

// This file finds the Raft logs in a directory, whichever library or service has written them. It
// takes no lock, and changes no file.

// Kind is the format of a log.
type Kind int

const (
	None     Kind = iota
	WAL           // a directory of raftwal
	HashiWAL      // a directory of hashicorp/raft-wal
	Bolt          // a file of raftboltdb or raft-boltdb
	LMDB          // a directory of raftmdb or raft-mdb
)

// Log holds the path and the format of a Raft log.
type Log struct {
	Path string
	Kind Kind
}

// Customary names of files.
const (
	BoltName     = "raft.db"
	HashiWALName = "wal-meta.db" // in a directory of hashicorp/raft-wal
	LMDBName     = "data.mdb"    // in a directory of LMDB
	OwnName      = "log"         // the directory in which raftnode keeps its log

	// OwnSentinelName is raftnode's sentinel file, which says that the directory OwnName must hold
	// a log. The file is beside that directory, so it survives the directory's loss.
	OwnSentinelName = "log.default"

	// ReserveSuffix is the suffix of the file that reserves disk space for a Bolt file or a
	// snapshot directory.
	ReserveSuffix = ".reserve"

	lmdbDirName   = "mdb"
	walClosedName = "closed" // a file in a directory of raftwal
)

// These patterns match the whole name of a segment file, because etcd and rqlite (for SQLite) also
// name files *.wal.
var (
	walSegment      = regexp.MustCompile(`^[0-9a-f]{16}\.wal$`)
	hashiWALSegment = regexp.MustCompile(`^[0-9]{20}-[0-9a-f]{16}\.wal$`)
)

// Homes returns the directories in which a service with the data directory dir may keep its log and
// its snapshots: dir itself (rqlite), dir/raft (Consul, Vault and OpenBao), and dir/server/raft
// (Nomad).
func Homes(dir string) []string {
	return []string{dir, filepath.Join(dir, "raft"), filepath.Join(dir, "server", "raft")}
}

// LogsIn returns the logs directly in dir, and dir itself if that is a log. It skips anything that
// it cannot read.
func LogsIn(dir string) (logs []Log) {
	if kind := kindOfDir(dir); kind != None {
		logs = append(logs, Log{dir, kind})
	}
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		switch info, err := os.Stat(path); { // follows a link
		case err != nil:
		case info.IsDir():
			// An LMDB directory with another name may hold the service's own data.
			if kind := kindOfDir(path); kind != None && (kind != LMDB || e.Name() == lmdbDirName) {
				logs = append(logs, Log{path, kind})
			}
		case !info.Mode().IsRegular():
		case isBoltLog(path), e.Name() == BoltName && MayBeBoltLog(path):
			logs = append(logs, Log{path, Bolt})
		}
	}
	return logs
}

// kindOfDir returns the format of the log in dir, judged by the names of its files, or None.
func kindOfDir(dir string) Kind {
	entries, _ := os.ReadDir(dir)
	has := func(name string, pattern *regexp.Regexp) bool {
		return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
			return !e.IsDir() && (e.Name() == name || pattern != nil && pattern.MatchString(e.Name()))
		})
	}
	switch {
	case has(HashiWALName, hashiWALSegment):
		return HashiWAL
	case has(walClosedName, walSegment):
		return WAL
	case has(LMDBName, nil):
		return LMDB
	}
	return None
}

// HasReserve reports whether there is a file that reserves disk space beside the Bolt file or
// snapshot directory at path. If there is, this library wrote that store. A false result proves
// nothing: early releases did not create the file, and it may be missing on a full disk.
func HasReserve(path string) bool {
	_, err := os.Stat(path + ReserveSuffix)
	return err == nil
}
