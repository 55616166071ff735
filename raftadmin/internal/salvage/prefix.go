package salvage

import (
	"errors"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/vfs"
)

// Store holds a log and stable values.
type Store interface {
	raft.LogStore
	raft.StableStore
}

// Prefix is a read-only view of a damaged store. Its log begins right after a given snapshot, and
// ends before the first entry that is missing or damaged.
type Prefix struct {
	ReadOnly
	source      Store
	first, last uint64 // both 0 if no entry follows the snapshot
	term        uint64 // the term of the last entry, or of the snapshot
	failure     error  // the failed read, if any, that has hidden the end of the prefix
}

// IntactPrefix returns a view of source with the intact, consecutive entries that follow snapshot.
// If there is no snapshot, pass one whose Index and Term are 0. If a read fails without showing
// damage, the view's FirstIndex and LastIndex return that error, because the entry may be intact.
func IntactPrefix(source Store, snapshot raft.SnapshotMeta) *Prefix {
	p := &Prefix{source: source, term: snapshot.Term}
	var e raft.Log
	read := func(index uint64) bool {
		err := source.GetLog(index, &e)
		if vfs.IsUnreadable(err) {
			p.failure = err
		}
		return err == nil
	}
	// The log conflicts with the snapshot, so its entries are obsolete.
	if read(snapshot.Index) && e.Term != snapshot.Term {
		return p
	}
	for i := snapshot.Index + 1; read(i) && e.Term >= p.term; i++ {
		p.first, p.last, p.term = snapshot.Index+1, i, e.Term
	}
	return p
}

// FirstIndex returns the index after the snapshot, or 0 if that entry is not intact.
func (p *Prefix) FirstIndex() (uint64, error) { return p.first, p.failure }

// LastIndex returns the index of the last intact entry of the prefix, or 0 if no entry follows the
// snapshot.
func (p *Prefix) LastIndex() (uint64, error) { return p.last, p.failure }

// GetLog reads an entry of the prefix.
func (p *Prefix) GetLog(index uint64, e *raft.Log) error {
	if index == 0 || index < p.first || index > p.last {
		return raft.ErrLogNotFound
	}
	return p.source.GetLog(index, e)
}

// Get returns a stable value of the source.
func (p *Prefix) Get(key []byte) ([]byte, error) { return p.source.Get(key) }

// GetUint64 returns a stable value of the source. For the current term it returns at least the term
// of the last entry, because the damage may have destroyed the latest stored term.
func (p *Prefix) GetUint64(key []byte) (uint64, error) {
	n, err := p.source.GetUint64(key)
	if string(key) == "CurrentTerm" && n < p.term {
		return p.term, nil
	}
	return n, err
}

// ReadOnly provides the write methods of a Store, all of which fail. Read-only stores embed it.
type ReadOnly struct{}

var errReadOnly = errors.New("the log is open for reading only")

func (ReadOnly) StoreLog(*raft.Log) error       { return errReadOnly }
func (ReadOnly) StoreLogs([]*raft.Log) error    { return errReadOnly }
func (ReadOnly) DeleteRange(_, _ uint64) error  { return errReadOnly }
func (ReadOnly) Set(_, _ []byte) error          { return errReadOnly }
func (ReadOnly) SetUint64([]byte, uint64) error { return errReadOnly }

// Close does nothing, because no file stays open.
func (ReadOnly) Close() error { return nil }
