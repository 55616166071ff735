// Package layout finds the Raft logs in a directory, whichever library or service has written them. It takes no lock,
// changes no file, and links no database. It also has the paths within the directory of a raftgroups.Host.
package layout

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
)

// Kind is the format of a log.
type Kind int

const (
	None     Kind = iota
	WAL           // a directory of raftwal
	HashiWAL      // a directory of hashicorp/raft-wal
	Bolt          // a file of raftboltdb or raft-boltdb
	LMDB          // a directory of raftmdb or raft-mdb
)

// Log is the place and the format of a log.
type Log struct {
	Path string
	Kind Kind
}

// Customary names of files.
const (
	BoltName      = "raft.db"
	HashiWALName  = "wal-meta.db" // in a directory of hashicorp/raft-wal
	LMDBName      = "data.mdb"    // in a directory of LMDB
	OwnName       = "log"         // the directory in which raftnode keeps its log
	OwnMarkName   = "log.default" // an empty file beside that directory, which remains if the directory is lost
	ReserveSuffix = ".reserve"    // ends the name of the file that reserves disk space beside a Bolt file or the snapshots

	lmdbDirName = "mdb"
	walMarkName = "closed"
)

// Other programs name files *.wal too: etcd, and rqlite for SQLite.
var (
	walSegment      = regexp.MustCompile(`^[0-9a-f]{16}\.wal$`)
	hashiWALSegment = regexp.MustCompile(`^[0-9]{20}-[0-9a-f]{16}\.wal$`)
)

// Homes returns the directories in which a service with the data directory dir may keep its log and its snapshots:
// dir itself as rqlite does, raft as Consul, Vault and OpenBao do, and server/raft as Nomad does.
func Homes(dir string) []string {
	return []string{dir, filepath.Join(dir, "raft"), filepath.Join(dir, "server", "raft")}
}

// LogsIn returns the logs directly in dir, and dir itself if that is a log. It passes over everything unreadable.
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
			if kind := kindOfDir(path); kind != None && (kind != LMDB || e.Name() == lmdbDirName) { // a service may keep its state in LMDB
				logs = append(logs, Log{path, kind})
			}
		case !info.Mode().IsRegular():
		case isBoltLog(path), e.Name() == BoltName && MayBeBoltLog(path):
			logs = append(logs, Log{path, Bolt})
		}
	}
	return logs
}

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
	case has(walMarkName, walSegment):
		return WAL
	case has(LMDBName, nil):
		return LMDB
	}
	return None
}

// HasReserve reports whether a file that reserves disk space lies beside the Bolt file or snapshot directory at path. If
// so, this library has written that store. A false result proves nothing: a full disk and early releases leave no such
// file.
func HasReserve(path string) bool {
	_, err := os.Stat(path + ReserveSuffix)
	return err == nil
}
