package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"syscall"
	"testing"
)

func TestIsBroken(t *testing.T) {
	dial := &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ETIMEDOUT)}
	for _, tt := range []struct {
		about string
		err   error
		want  bool
	}{
		{"nothing", nil, false},
		{"an I/O error", syscall.EIO, true},
		{"one that a store has wrapped", fmt.Errorf("store: %w", &fs.PathError{Op: "write", Path: "log", Err: syscall.EIO}), true},
		{"a device that is gone", deviceErrors[0], true},
		{"a full disk", &fs.PathError{Op: "write", Path: "log", Err: syscall.ENOSPC}, false},
		{"a flush that found no room for what was accepted", &fs.PathError{Op: "sync", Path: "log", Err: syscall.ENOSPC}, true},
		{"the same from a store of ours", Broken(syscall.ENOSPC), true},
		{"a file that can't be flushed", &fs.PathError{Op: "sync", Path: "log", Err: syscall.EINVAL}, false},
		{"a file that was closed", &fs.PathError{Op: "sync", Path: "log", Err: os.ErrClosed}, false},
		{"a store that is a server, and can't be reached", dial, false},
		{"an error of the store's own", errors.New("quota"), false},
	} {
		if got := IsBroken(tt.err); got != tt.want {
			t.Errorf("%s (%v): broken is %v, want %v", tt.about, tt.err, got, tt.want)
		}
	}
}

// IsFull is true if a write failed because the disk is full, since the write can be retried. IsFull
// is false if an fsync failed for the same reason, since a failed fsync has lost data.
func TestIsFull(t *testing.T) {
	full := fullErrors[0]
	for _, tt := range []struct {
		err  error
		want bool
	}{
		{nil, false},
		{full, true},
		{fmt.Errorf("store: %w", &fs.PathError{Op: "write", Path: "log", Err: full}), true},
		{Broken(full), false},
		{&fs.PathError{Op: "sync", Path: "log", Err: full}, false},
		{syscall.EIO, false},
	} {
		if got := IsFull(tt.err); got != tt.want {
			t.Errorf("IsFull(%v) = %t", tt.err, got)
		}
	}
}
