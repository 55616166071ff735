package storetest

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

// CopyByLinks copies a directory with hard links, as cp -al does, and returns the copy's path. It
// skips the test on a file system without hard links.
func CopyByLinks(t testing.TB, dir string) string {
	t.Helper()
	copied := filepath.Join(t.TempDir(), "copy")
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		switch target := copied + path[len(dir):]; {
		case err != nil:
			return err
		case e.IsDir():
			return os.Mkdir(target, 0o700)
		default:
			if err := os.Link(path, target); err != nil {
				t.Skip(err)
			}
			return nil
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return copied
}

// WatchFiles reads all files below a directory. It returns a function that fails the test for each
// of them that is gone, or has other bytes by then.
func WatchFiles(t testing.TB, dir string) (checkUnchanged func()) {
	t.Helper()
	files := map[string][]byte{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() {
			files[path], err = os.ReadFile(path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return func() {
		t.Helper()
		for path, before := range files {
			if now, err := os.ReadFile(path); err != nil {
				t.Error(err)
			} else if !bytes.Equal(now, before) {
				t.Errorf("%s has changed: it had %d bytes, and has %d", path, len(before), len(now))
			}
		}
	}
}
