package disks

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/hashicorp/raft/internal/vfs"
)

// This test makes an fsync fail for a range of a file that holds only zeros. The page cache and the
// disk then have the same content, and only the file's extents show the failure. Some kernels lose
// later writes to such a range. The test checks that these writes survive a reboot if Reload was
// called first. The random tests almost never produce this case.
func TestZerosAfterFailedSync(t *testing.T) {
	m := newMachine(t, "ext4", 1)
	name, want := filepath.Join(m.dir, "log"), bytes.Repeat([]byte("entry..."), 8<<10)
	f, err := os.Create(name)
	must(t, err)
	defer f.Close()
	// Allocates blocks first, so that the injected failure hits file data rather than metadata.
	_, err = f.Write(want)
	must(t, errors.Join(err, unix.Syncfs(int(f.Fd()))))
	_, err = f.Write(make([]byte, len(want)))
	must(t, err)
	m.tellDisk("FailNextWrite")
	if f.Sync() == nil {
		t.Fatal("the fsync has not failed")
	}
	must(t, vfs.OS{}.Reload(name))
	_, err = f.WriteAt(want[:100], int64(len(want)))
	must(t, errors.Join(err, f.Sync(), f.Close()))
	m.reboot()
	if got, err := os.ReadFile(name); err != nil || !bytes.Equal(got, slices.Concat(want, want[:100], make([]byte, len(want)-100))) {
		t.Errorf("after a reboot the file of %d bytes has the wrong size or content, error %v", len(got), err)
	}
}
