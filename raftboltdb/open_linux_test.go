package raftboltdb

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"
)

// A store must access its file only through the descriptor that bbolt has opened, because on an SMB
// share the file's lock blocks every other descriptor. The test gives bbolt an os.File whose Name
// is a nonexistent path, so any attempt to reopen the file by that name fails.
func TestOpeningUsesOneDescriptor(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s, err := NewBoltStore(path)
	must(t, err)
	must(t, s.Close())
	s, err = New(Options{Path: path, BoltOptions: &bbolt.Options{OpenFile: func(name string, flag int, mode os.FileMode) (*os.File, error) {
		fd, err := syscall.Open(name, flag|syscall.O_CLOEXEC, uint32(mode))
		return os.NewFile(uintptr(fd), name+".nowhere"), err
	}}})
	must(t, err)
	must(t, s.SetUint64([]byte("CurrentTerm"), 1), s.Close())
}
