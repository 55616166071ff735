package raftadmin

import (
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft/internal/vfs"
)

// badDisk fails the comparison of the files whose names end with a suffix.
type badDisk struct {
	suffix string
	err    error
}

func (d badDisk) CompareWithDisk(name string) error {
	if strings.HasSuffix(name, d.suffix) {
		return d.err
	}
	return nil
}

func TestInspectComparesEachFileWithTheDisk(t *testing.T) {
	for store, log := range map[string]string{"wal": ".wal", "bolt": ".db"} {
		dir := disk{store: store, entries: 100, snapshot: 50}.make(t)
		for _, suffix := range []string{log, "meta.json", "state.bin"} {
			for cause, parts := range map[error][]string{
				vfs.ErrCacheDiffers: {"IS DAMAGED", suffix + ": the disk has other bytes", "copy them to another disk now"},
				syscall.EIO:         {"IS DAMAGED", "copy them to another disk now"},
				vfs.ErrOnlyCached:   {"is whole", "can't read past the page cache"},
				syscall.EMFILE:      {"was not checked in full"},
				syscall.ENOENT:      {"is whole"},
			} {
				l, err := verify(dir, "")
				must(t, err)
				l.compareWithDisk(badDisk{suffix, cause}, l.dataFiles())
				var text strings.Builder
				if must(t, l.write(&text, dir)); !hasAll(text.String(), parts) || strings.Contains(text.String(), "salvage") {
					t.Errorf("%s, %v: want %q in\n%s", suffix, cause, parts, &text)
				}
			}
		}
	}
}
