package need

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"
)

// Tmpfs creates a small file system without a mount point, which can't outlive the test. It returns
// a path that child processes can use too, and a function that changes the size. An inodes of 0 is
// no limit.
func Tmpfs(t testing.TB, size, inodes int) (root string, resize func(size int)) {
	config, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		Missing(t, Mount, fmt.Errorf("needs the right to mount a tmpfs: %w", err))
	}
	t.Cleanup(func() { unix.Close(config) })
	set := func(key string, value int) error { return unix.FsconfigSetString(config, key, strconv.Itoa(value)) }
	err = errors.Join(set("size", size), set("nr_inodes", inodes), unix.FsconfigCreate(config))
	mount, mountErr := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	if err := errors.Join(err, mountErr); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(mount) })
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), mount), func(size int) {
		if err := errors.Join(set("size", size), unix.FsconfigReconfigure(config)); err != nil {
			t.Fatal(err)
		}
	}
}
