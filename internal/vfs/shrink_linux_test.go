package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// A follower may still be receiving an old snapshot, and an operator may have linked it into a
// backup.
func TestShrinkerSparesOtherUsers(t *testing.T) {
	const size = 3 * shrinkStep
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	skipUnlessShrinking(t, dir)
	open, linked, link := filepath.Join(dir, "open"), filepath.Join(dir, "linked"), filepath.Join(dir, "link")
	alone := filepath.Join(dir, "alone")
	names := []string{open, linked, alone}
	for _, name := range names {
		check(os.WriteFile(name, nil, 0o600))
		check(os.Truncate(name, size))
	}
	check(os.Link(linked, link))
	reader, err := os.Open(open)
	check(err)
	defer reader.Close()
	for _, name := range names {
		removeAndFinish(name)
		if _, err := os.Stat(name); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s is still there: %v", name, err)
		}
	}
	if _, err := reader.ReadAt(make([]byte, 1), size-1); err != nil {
		t.Errorf("the open file has lost its end: %v", err)
	}
	if info, err := os.Stat(link); err != nil || info.Size() != size {
		t.Errorf("the other link has changed: %v, %v", info, err)
	}
}

func removeAndFinish(name string) {
	var s Shrinker
	s.Remove(OS{}, name)
	s.Finish()
}

func skipUnlessShrinking(t *testing.T, dir string) {
	f, err := os.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if !leaseSeesAllUsers(f) {
		t.Skipf("the file system of %s frees files at once", dir)
	}
}

// A backup job on a container's host reads a snapshot in the overlay's upper directory.
func TestShrinkerSparesAReaderBelowAnOverlay(t *testing.T) {
	const size = 3 * shrinkStep
	upper, merged := t.TempDir(), t.TempDir()
	options := "lowerdir=" + t.TempDir() + ",upperdir=" + upper + ",workdir=" + t.TempDir()
	if err := unix.Mount("overlay", merged, "overlay", 0, options); err != nil {
		need.Missing(t, need.Mount, fmt.Errorf("can't mount an overlay file system: %w", err))
	}
	defer unix.Unmount(merged, unix.MNT_DETACH)
	name := filepath.Join(merged, "state")
	if err := errors.Join(os.WriteFile(name, nil, 0o600), os.Truncate(name, size)); err != nil {
		t.Fatal(err)
	}
	reader, err := os.Open(filepath.Join(upper, "state"))
	if err != nil {
		t.Fatal(err)
	}
	defer reader.Close()
	removeAndFinish(name)
	if _, err := reader.ReadAt(make([]byte, 1), size-1); err != nil {
		t.Errorf("the open file has lost its end: %v", err)
	}
}
