package wal

import (
	"fmt"
	"os"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file detects that the files of an open log were deleted, moved or replaced. Writes to an
// open file go on succeeding then, but the next Open does not find them.

// CheckNames returns an error if a path no longer leads to its segment. segments are the files of a
// log, oldest first, and may have been retired since. Any goroutine may call CheckNames. The error
// is [vfs.IsUnreadable] if the system has refused to look a path up.
func CheckNames(segments []*Segment) (unread error) {
	for i, g := range segments {
		if !os.SameFile(g.identity, g.identity) { // the file is not the operating system's
			continue
		}
		now, err := os.Stat(g.Name)
		switch {
		case err == nil && os.SameFile(now, g.identity):
		case err == nil && segments[len(segments)-1].hasNewNumber():
			// The last segment is always open, so it shows whether the numbers are stable.
		case err == nil && i+1 < len(segments) && uint64(now.Size()) == segments[i+1].PrevEnd:
			// A full copy of a finished segment is as good as the original.
		case g.isRetired():
		case vfs.IsUnreadable(err):
			unread = err
		case err != nil:
			return fmt.Errorf("%s: %s is missing", health.LostLogFile, g.Name)
		default:
			return fmt.Errorf("%s: %s has been replaced by another file", health.LostLogFile, g.Name)
		}
	}
	return unread
}

// hasName reports whether the segment's path leads to the segment's file. It returns true for a file
// that is not the operating system's.
func (g *Segment) hasName() bool {
	if !os.SameFile(g.identity, g.identity) {
		return true
	}
	now, err := os.Stat(g.Name)
	return err == nil && (os.SameFile(now, g.identity) || g.hasNewNumber())
}

// hasNewNumber reports whether the inode number of an open segment has changed. The file system then
// has no stable numbers, so a file that was replaced can't be told from the original.
func (g *Segment) hasNewNumber() bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if g.f == nil {
		return false
	}
	now, err := g.f.Stat()
	return err == nil && !os.SameFile(now, g.identity)
}

// isRetired reports whether the log has given the segment up. The log does that before it removes
// or renames the file.
func (g *Segment) isRetired() bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.retired
}
