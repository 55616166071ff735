package layout

import (
	"io/fs"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestFailedLookup(t *testing.T) {
	for number, isLost := range map[syscall.Errno]bool{syscall.EIO: true, syscall.ESTALE: true, syscall.EACCES: false} {
		synctest.Test(t, func(t *testing.T) {
			w := WatchLosses(func() error { return &fs.PathError{Op: "stat", Path: "f", Err: number} }, nil, hclog.NewNullLogger())
			defer w.Close()
			time.Sleep(2 * WatchInterval)
			if err := w.Err(); (err != nil) != isLost {
				t.Errorf("after %q, Err returns %v", number, err)
			}
		})
	}
}

// A Close that waits for the check deadlocks the test.
func TestCloseLeavesAHungCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hung := make(chan error)
		defer close(hung)
		w := WatchLosses(func() error { return <-hung }, nil, hclog.NewNullLogger())
		time.Sleep(2 * WatchInterval)
		if err := w.Close(); err != nil {
			t.Error(err)
		}
	})
}
