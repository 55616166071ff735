package salvage

import (
	"errors"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
)

// failingAtTwo is a store that fails to read its second entry.
type failingAtTwo struct {
	*raft.InmemStore
	err error
}

func (s failingAtTwo) GetLog(index uint64, e *raft.Log) error {
	if index == 2 {
		return s.err
	}
	return s.InmemStore.GetLog(index, e)
}

// Damage ends the intact prefix. A failed read does not, because a recovery would then drop
// entries that may be intact.
func TestFailedReadEndsNoPrefix(t *testing.T) {
	store := raft.NewInmemStore()
	if err := store.StoreLogs([]*raft.Log{{Index: 1, Term: 1}, {Index: 2, Term: 1}}); err != nil {
		t.Fatal(err)
	}
	for cause, want := range map[error]error{errDamaged: nil, syscall.EIO: syscall.EIO, syscall.EMFILE: syscall.EMFILE} {
		if last, err := IntactPrefix(failingAtTwo{store, cause}, raft.SnapshotMeta{}).LastIndex(); last != 1 || !errors.Is(err, want) {
			t.Errorf("after %q: the last index is %d, %v", cause, last, err)
		}
	}
}
