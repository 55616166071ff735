package crashtest

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// After FailFlushes, Sync fails with the given errno, and the written data still reaches the file.
func TestFailFlushes(t *testing.T) {
	for name, number := range map[string]syscall.Errno{"EIO": syscall.EIO, "a full disk": syscall.ENOSPC} {
		t.Run(name, func(t *testing.T) {
			dir := InChild(t, func(dir string) {
				f, err := os.Create(filepath.Join(dir, "file"))
				if err != nil {
					t.Fatal(err)
				}
				if err := f.Sync(); err != nil {
					t.Fatal(err)
				}
				FailFlushes(t, number)
				_, err = f.WriteString("written")
				if synced := f.Sync(); err != nil || !errors.Is(synced, number) {
					t.Errorf("the write returned %v and Sync %v, want nil and %v", err, synced, number)
				}
			})
			if b, err := os.ReadFile(filepath.Join(dir, "file")); string(b) != "written" {
				t.Errorf("the file contains %q, %v; want the written data", b, err)
			}
		})
	}
}
