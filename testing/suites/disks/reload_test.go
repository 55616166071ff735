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

// Zeros that a failed fsync has not stored read the same from the cache and from the disk, so only their extent shows the
// failure. After Reload, later writes to their place survive a reboot, also on kernels that would lose them otherwise.
// Random histories hardly ever fail on zeros alone.
func TestZerosAfterFailedSync(t *testing.T) {
	m := newMachine(t, "ext4", 1)
	name, want := filepath.Join(m.dir, "log"), bytes.Repeat([]byte("entry..."), 8<<10)
	f, err := os.Create(name)
	must(t, err)
	defer f.Close()
	_, err = f.Write(want) // the first allocation writes more than the data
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
		t.Errorf("after a reboot the file has %d bytes or other content, %v", len(got), err)
	}
}
