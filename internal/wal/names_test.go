package wal

import (
	"os"
	"path/filepath"
	"testing"
)

// A segment's identity differs from its path's, either because the file was replaced, or because the
// file system has given the open file a new inode number.
func TestNewInodeNumberIsNoReplacement(t *testing.T) {
	create := func(name string) (*os.File, os.FileInfo) {
		f, err := os.Create(filepath.Join(t.TempDir(), name))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		info, _ := f.Stat()
		return f, info
	}
	atPath, _ := create("now")
	former, identity := create("former")
	for open, isReplaced := range map[*os.File]bool{former: true, atPath: false} {
		finished := &Segment{Name: atPath.Name(), identity: identity}
		newest := &Segment{PrevEnd: 1, Name: atPath.Name(), identity: identity, f: open}
		if err := CheckNames([]*Segment{finished, newest}); (err != nil) != isReplaced || newest.hasName() == isReplaced {
			t.Errorf("replaced: %v; the check returns %v, and hasName %v", isReplaced, err, newest.hasName())
		}
	}
}
