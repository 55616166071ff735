// Package stablekeys names the keys that a node keeps in its StableStore, reads them, and finds out
// which of them a third-party store accepts.
//
// Term and vote have a form that hashicorp/raft can read and write too. Their keys are written in
// one transaction if the store supports that, and otherwise in this order:
//
//	CurrentTerm    the term
//	LastVoteCand   the candidate's address, as sent
//	LastVoteID     term, address and ServerID of the vote (this library only)
//	LastVoteTerm   the term of the vote; only this last write makes the vote valid
package stablekeys

import "fmt"

// hashicorp/raft uses these keys too, so every store accepts them.
var (
	CurrentTerm  = []byte("CurrentTerm")
	LastVoteCand = []byte("LastVoteCand")
	LastVoteTerm = []byte("LastVoteTerm")
)

// These are the "added keys", which only this library uses. A third-party store may refuse them.
var (
	LastVoteID      = []byte("LastVoteID")         // the ID of the server that got the vote
	LeasePromise    = []byte("LeasePromise")       // the longest lease promise (R20)
	Unrestored      = []byte("UnrestoredSnapshot") // the snapshots that the FSM has not restored
	Admission       = []byte("Admission")          // the server's admission to its cluster (R31)
	Cluster         = []byte("Cluster")            // the cluster ID (R38)
	RequiredVersion = []byte("RequiredVersion")    // the version that the cluster requires (R42)

	// Diverged records that the FSM's state differs from that of the other servers (R41).
	Diverged = []byte("Diverged")

	added = [][]byte{LastVoteID, LeasePromise, Unrestored, Admission, Cluster, RequiredVersion, Diverged}
)

// Store has the methods of raft.StableStore.
type Store interface {
	Set(key []byte, val []byte) error
	Get(key []byte) ([]byte, error)
	SetUint64(key []byte, val uint64) error
	GetUint64(key []byte) (uint64, error)
}

// Keys reads and tests the keys of one store.
type Keys struct {
	Store      Store
	IsNative   bool             // the store was written for this library, so it keeps every key
	IsNotFound func(error) bool // reports whether an error of the store means that a key is missing
}

// Uint64 reads the number under a key, or 0 if the key is missing.
func (k Keys) Uint64(key []byte) (uint64, error) {
	v, err := k.Store.GetUint64(key)
	if k.IsNotFound(err) {
		return 0, nil
	}
	return v, explainIfAdded(key, err)
}

// Bytes reads the bytes under a key, or nil if the key is missing.
func (k Keys) Bytes(key []byte) ([]byte, error) {
	v, err := k.Store.Get(key)
	if k.IsNotFound(err) {
		return nil, nil
	}
	return v, explainIfAdded(key, err)
}

func explainIfAdded(key []byte, err error) error {
	if err == nil || !isAdded(key) {
		return err
	}
	return Unreadable(key, err)
}

// Unreadable explains an error of reading or decoding the value of a key that hashicorp/raft does
// not have. A StableStore can't list its keys, so a wrapper may know only those of hashicorp/raft.
func Unreadable(key []byte, err error) error {
	return fmt.Errorf("%w; the key %s is one that this library adds, and a StableStore that copies or re-encrypts its values "+
		"must include the added keys, which docs/internals/formats.md lists", err, key)
}

// Term reads the current term, or 0 if the store has none.
func (k Keys) Term() (uint64, error) { return k.Uint64(CurrentTerm) }
