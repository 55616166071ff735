package vfs

import (
	"path/filepath"
	"syscall"
	"testing"
)

// A filled file takes its full space on the disk, whether its blocks are preallocated or are
// written one after another.
func TestFillTakesSpace(t *testing.T) {
	const half = 1 << 20
	f, err := OS{FilePerm: 0o600}.Create(filepath.Join(t.TempDir(), "reserve"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, at := range []int64{0, half} {
		if err := f.(Filler).Fill(at, half, 16<<10); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.Sync(); err != nil {
		t.Fatal(err)
	}
	info, err := f.Stat()
	if err != nil {
		t.Fatal(err)
	}
	if taken := info.Sys().(*syscall.Stat_t).Blocks * 512; info.Size() != 2*half || taken < 2*half {
		t.Errorf("the file has %d bytes and takes %d, want %d", info.Size(), taken, 2*half)
	}
}
