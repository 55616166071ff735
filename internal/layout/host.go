package layout

import (
	"fmt"
	"path/filepath"
	"strings"
)

// This file has the paths within the directory of a raftgroups.Host:
//
//	shared/                  the log of all groups, see package sharedlog
//	groups/NAME/snapshots/   the snapshots of one group

// MaxGroupName is the maximum length of a group's name, in bytes. A name of this length still fits into a file name
// after escaping.
const MaxGroupName = 80

// SharedLog returns the path, within a host's directory, of the write-ahead log that all its Raft groups share.
func SharedLog(dir string) string { return filepath.Join(dir, "shared") }

// GroupDir returns the path, within a host's directory, under which one Raft group keeps its snapshots. Bytes of the
// name other than a-z, 0-9, '-' and '_' are written as %xx. This keeps the path inside dir, and keeps different names
// distinct even on a file system that ignores case.
func GroupDir(dir, name string) string {
	var escaped strings.Builder
	for _, c := range []byte(name) {
		if 'a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '-' || c == '_' {
			escaped.WriteByte(c)
		} else {
			fmt.Fprintf(&escaped, "%%%02x", c)
		}
	}
	return filepath.Join(dir, "groups", escaped.String())
}

// GroupSnapshots returns the directory that holds the snapshots, given the result of [GroupDir].
func GroupSnapshots(groupDir string) string { return filepath.Join(groupDir, "snapshots") }
