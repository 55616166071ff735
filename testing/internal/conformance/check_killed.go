package conformance

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// kill simulates a killed process: it copies the files of the open store, and reopens the store
// from the copy.
func (s *openStore[S]) kill() {
	if s.volatile {
		s.Skipf("the store keeps nothing when it is closed")
	}
	left, err := os.MkdirTemp("", "rafttest-killed-")
	s.Must(err, "make a directory")
	defer os.RemoveAll(left)
	files := filepath.Join(left, "files")
	s.Must(copyAtRest(files, s.Dir), "copy the files of the open store")
	s.close()
	s.Must(os.RemoveAll(s.Dir), "remove the files of the closed store")
	s.Must(os.CopyFS(s.Dir, os.DirFS(files)), "put the copy in their place")
	s.openNow()
}

// copyAtRest copies a directory in which a store may be doing background work. It retries until no
// file changes during the copy, because a killed process leaves all its files as they were at one
// instant.
func copyAtRest(to, from string) error {
	const timeout, pollInterval = 10 * time.Second, 2 * time.Millisecond
	for start := time.Now(); ; time.Sleep(pollInterval) {
		before, err := listing(from)
		if err == nil {
			err = os.CopyFS(to, os.DirFS(from))
		}
		after, err2 := listing(from)
		if err = errors.Join(err, err2); err == nil && before == after {
			return nil
		}
		if time.Since(start) > timeout {
			return errors.Join(err, fmt.Errorf("the files still change after %v", timeout))
		}
		if err := os.RemoveAll(to); err != nil {
			return err
		}
	}
}

// listing returns the path, size and modification time of every file under dir.
func listing(dir string) (string, error) {
	var all []byte
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err == nil {
			all = fmt.Appendln(all, path, info.Size(), info.ModTime().UnixNano())
		}
		return err
	})
	return string(all), err
}
