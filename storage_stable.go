package raft

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft/internal/node/batches"
	"github.com/hashicorp/raft/internal/storage/stablekeys"
)

// This file has the StableStore, and the hard state (term and vote) and the lease promise that a
// node keeps there. The keys and their encodings are in internal/storage/stablekeys.

// StableStore keeps a few values that must survive a crash: the current term, the vote, and some
// records that hashicorp/raft does not have. A store may refuse the keys of these extra records;
// see docs/internals/formats.md. If it accepts them, it must include them whenever it copies or
// re-encrypts its values.
type StableStore interface {
	// Set stores a byte value under key. When it returns nil the value survives a crash.
	Set(key []byte, val []byte) error

	// Get returns the byte value stored under key. For a missing key it returns nil and either no
	// error or one with the text "not found".
	Get(key []byte) ([]byte, error)

	// SetUint64 stores an unsigned integer under key. When it returns nil the value survives a
	// crash.
	SetUint64(key []byte, val uint64) error

	// GetUint64 returns the unsigned integer stored under key. For a missing key it returns 0 and
	// either no error or one with the text "not found".
	GetUint64(key []byte) (uint64, error)
}

// BatchStableStore is an optional extension of [StableStore] for stores that can
// write several values in one step.
type BatchStableStore interface {
	// SetAll stores all values atomically: if it fails, none is stored. Each value must be stored
	// as Set or SetUint64 would store it.
	SetAll(values []StableValue) error
}

// OwnBatchStableStore is an optional extension of [BatchStableStore]. It lets a store state
// explicitly whether its SetAll may be used.
//
// By default SetAll is used if the store's type declares the method. SetAll is not used if the type
// inherits the method from an embedded store but overrides Set or Get, for example to prefix the
// keys. The node then writes with Set and SetUint64 only.
type OwnBatchStableStore interface {
	BatchStableStore

	// SetsAllOf returns the store itself to enable SetAll, or nil to disable it. If a wrapper only
	// inherits SetsAllOf, the result is the embedded store, and the default rule above applies.
	SetsAllOf() StableStore
}

// batchesOf returns the interface for writing several values to s atomically, and whether s has one
// that is safe to use.
func batchesOf(s StableStore) (BatchStableStore, bool) {
	b, ok := s.(BatchStableStore)
	return b, ok && batches.Usable(s)
}

// StableValue is a key and a value to write to a [BatchStableStore]. The value is Bytes, or Number
// if Bytes is nil.
type StableValue struct {
	Key    []byte
	Bytes  []byte
	Number uint64
}

// hardState is the state that must survive a crash (R1): the node's term, and its vote in that
// term.
type hardState struct {
	term uint64
	vote serverRef // zero if the node has not voted in this term
}

// serverRef identifies a server, such as a leader, a message's sender or a candidate. In votes
// stored by hashicorp/raft only the address is set.
type serverRef struct {
	id   ServerID
	addr ServerAddress
}

// String returns the server's ID, or its address if the ID is unknown.
func (c serverRef) String() string {
	if c.id != "" {
		return string(c.id)
	}
	return string(c.addr)
}

// is reports whether c and d refer to the same server. It compares IDs if both have one, because
// addresses get reused.
func (c serverRef) is(d serverRef) bool {
	if c.id != "" && d.id != "" {
		return c.id == d.id
	}
	return c.addr == d.addr
}

// keysOf returns the reader of the keys that this library keeps in s.
func keysOf(s StableStore) stablekeys.Keys {
	_, isNative := batchesOf(s)
	return stablekeys.Keys{Store: s, IsNative: isNative, IsNotFound: isNotFound}
}

// saveHardState persists term and vote. LastVoteTerm is written last, and the vote is valid only
// after that write. A crash between the writes can therefore only lose the new vote, which is
// harmless because it has not been sent yet. An older vote never appears to belong to this term. If
// h has no vote, only the term is written, which invalidates the stored vote.
func saveHardState(s StableStore, h hardState) error { return setAll(s, h.values()) }

// values returns the writes of saveHardState, in their order.
func (h hardState) values() []StableValue {
	values := []StableValue{{Key: stablekeys.CurrentTerm, Number: h.term}}
	if h.vote != (serverRef{}) {
		values = append(values,
			StableValue{Key: stablekeys.LastVoteCand, Bytes: []byte(h.vote.addr)},
			StableValue{Key: stablekeys.LastVoteID, Bytes: encodeVoteID(h)},
			StableValue{Key: stablekeys.LastVoteTerm, Number: h.term})
	}
	return values
}

// setAll stores values in one transaction if s supports that, and otherwise one by one, in order.
func setAll(s StableStore, values []StableValue) error {
	if b, ok := batchesOf(s); ok {
		return b.SetAll(values)
	}
	for _, v := range values {
		var err error
		if v.Bytes != nil {
			err = s.Set(v.Key, v.Bytes)
		} else {
			err = s.SetUint64(v.Key, v.Number)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", v.Key, err)
		}
	}
	return nil
}

// loadHardState reads the term and vote, as written by saveHardState or by hashicorp/raft.
func loadHardState(s StableStore) (hardState, error) {
	v, err := keysOf(s).Vote()
	return hardState{v.Term, serverRef{ServerID(v.ID), ServerAddress(v.Address)}}, err
}

// encodeVoteID encodes the record of which server got this node's vote.
func encodeVoteID(h hardState) []byte {
	return stablekeys.Vote{Term: h.term, ID: string(h.vote.id), Address: string(h.vote.addr)}.Encode()
}

// savePromise persists the longest time for which this server may promise a leader not to vote (a
// lease promise).
func savePromise(s StableStore, d time.Duration) error {
	if err := s.SetUint64(stablekeys.LeasePromise, uint64(d)); err != nil {
		return fmt.Errorf("%s: %w", stablekeys.LeasePromise, err)
	}
	return nil
}

// loadPromise reads from the StableStore the longest time for which this server may have promised a
// leader not to vote, or 0 if it has made no such promise.
func loadPromise(s StableStore) (time.Duration, error) {
	d, err := keysOf(s).Uint64(stablekeys.LeasePromise)
	if err != nil {
		return 0, fmt.Errorf("failed to load lease promise: %w", err)
	}
	if d > uint64(maxPromise) {
		return 0, stablekeys.Unreadable(stablekeys.LeasePromise,
			fmt.Errorf("the stable store holds an invalid lease promise of %d ns: no promise is longer than %v", d, maxPromise))
	}
	return time.Duration(d), nil
}
