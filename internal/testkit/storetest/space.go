package storetest

import (
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/reserve"
)

// This file checks the disk space that a store reserves for term and vote.

// CheckFreePagesServeAsReserve checks when a store creates the file that reserves disk space for
// the term and vote. While the database has enough free pages, those pages serve as the reserve,
// and the store must not create the file. The store must create the file once log entries could use
// up the free pages. The function open must open the same store each time. size is the amount of
// space that the store reserves.
func CheckFreePagesServeAsReserve(t *testing.T, size int, open func() (Store, *reserve.File)) {
	s, reserved := open()
	store := func(index uint64, size int) error {
		return s.StoreLog(&raft.Log{Index: index, Data: make([]byte, size)})
	}
	Must(t, store(1, 2*size), s.DeleteRange(1, 1))
	reserved.Give()
	Must(t, s.Close())

	s, reserved = open()
	defer s.Close()
	if Must(t, store(2, 100)); reserved.IsKept() {
		t.Error("space was reserved although the file has enough free pages")
	}
	if Must(t, store(3, 3*size/2)); !reserved.IsKept() {
		t.Error("an entry took the free pages, and no space was reserved")
	}
}
