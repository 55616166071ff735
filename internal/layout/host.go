package layout

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
)

// This file has the paths within the directory of a raftgroups.Host:
//
//	shared/                  the log of all groups, see package sharedlog
//	groups/NAME/snapshots/   the snapshots of one group

// MaxGroupName is the maximum length of a group's name, in bytes. A name of this length still fits
// into a file name after escaping.
const MaxGroupName = 80

// SharedLog returns the path, within a host's directory, of the write-ahead log that all its Raft
// groups share.
func SharedLog(dir string) string { return filepath.Join(dir, "shared") }

// IsHostDir reports whether dir is the data directory of a raftgroups.Host rather than of a single
// server. Both may have a log subdirectory, but only a single server has a snapshots directory
// directly in dir.
func IsHostDir(dir string) bool {
	_, logErr := os.Stat(SharedLog(dir))
	_, snapshotsErr := os.Stat(filepath.Join(dir, "snapshots"))
	return logErr == nil && snapshotsErr != nil
}

// GroupDir returns the path, within a host's directory, under which one Raft group keeps its
// snapshots; see [EscapeGroup]. Newer versions of Windows allow some names of devices, so a
// directory with such a name is used if it exists.
func GroupDir(dir, name string) string {
	plain := filepath.Join(dir, "groups", EscapeGroup(name, false))
	if runtime.GOOS != "windows" || !deviceName.MatchString(name) {
		return plain
	}
	if info, err := os.Stat(plain); err == nil && info.IsDir() {
		return plain
	}
	return filepath.Join(dir, "groups", EscapeGroup(name, true))
}

// deviceName matches the names that Windows reserves in every directory, as far as they need no
// other escape.
var deviceName = regexp.MustCompile(`^(con|prn|aux|nul|com[0-9]|lpt[0-9])$`)

// EscapeGroup turns a group's name into a file name. Bytes other than a-z, 0-9, '-' and '_' are
// written as %xx. This keeps a path inside its directory, and keeps different names distinct even
// on a file system that ignores case. For Windows, the first byte of a device's name is escaped
// too.
func EscapeGroup(name string, isForWindows bool) string {
	isReserved := isForWindows && deviceName.MatchString(name)
	var escaped strings.Builder
	for i, c := range []byte(name) {
		if isPlain := 'a' <= c && c <= 'z' || '0' <= c && c <= '9' || c == '-' || c == '_'; isPlain && !(isReserved && i == 0) {
			escaped.WriteByte(c)
		} else {
			fmt.Fprintf(&escaped, "%%%02x", c)
		}
	}
	return escaped.String()
}

// GroupSnapshots returns the directory that holds the snapshots, given the result of [GroupDir].
func GroupSnapshots(groupDir string) string { return filepath.Join(groupDir, "snapshots") }
