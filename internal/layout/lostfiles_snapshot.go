package layout

import (
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/snapdir"
)

// Snapshot remembers whether a server has lost the snapshot that its next start needs.
type Snapshot struct {
	Store  *snapdir.Store
	Logger hclog.Logger

	lost atomic.Pointer[error] // nil while that snapshot counts as intact
}

// Check looks at the snapshot that ends at the given index. It reads the state only to end a loss,
// because files that were put back may be the wrong ones. Closing stopping interrupts that.
func (s *Snapshot) Check(index uint64, stopping <-chan struct{}) {
	if err := s.Store.Damage(index); err != nil {
		if err = SnapshotError(err); s.lost.Swap(&err) == nil {
			LogDamage(s.Logger, err)
		}
	} else if s.lost.Load() != nil && s.Store.IsIntactAt(index, stopping) {
		s.lost.Store(nil)
		s.Logger.Info("the snapshot that the next start needs is intact again")
	}
}

// Err returns an error that says what is wrong with the snapshot, or nil. It does not block.
func (s *Snapshot) Err() error { return loaded(&s.lost) }

// SnapshotError returns the error of the condition FileDamaged for a damaged or missing snapshot.
func SnapshotError(cause error) error { return fmt.Errorf("%s: %w", health.LostSnapshot, cause) }
