package stablekeys

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file finds out which of this library's added keys a store keeps. Some stores accept only the
// three keys of hashicorp/raft, such as those with one struct field per key.
//
// A failing store must never be mistaken for a store that refuses a key: the node would then ignore
// a stored vote, admission or cluster ID. So a key counts as refused only if access to it fails
// both before and after a successful read of the term (askTwice). These tests run only when the
// node starts, so a later write error never counts as a refusal.

// askTwice runs call, which accesses the store, and retries it once after an error. Between the two
// attempts, askTwice reads the term to test the store. If the store works but both attempts fail,
// refusal is the error of call. If the store does not work, failure is not nil.
func (k Keys) askTwice(call func() error) (refusal, failure error) {
	err := call()
	if err == nil {
		return nil, nil
	}
	if vfs.IsBroken(err) {
		return nil, err
	}
	if _, err := k.Term(); err != nil {
		return nil, fmt.Errorf("failed to load current term: %w", err)
	}
	if err = call(); vfs.IsBroken(err) {
		return nil, err
	}
	return err, nil
}

// ReadAdded reads one of this library's added keys. If the store refuses the key, refusal is not
// nil. If the store does not work at all, failure is not nil.
func (k Keys) ReadAdded(key []byte) (value []byte, refusal, failure error) {
	refusal, failure = k.askTwice(func() (err error) {
		value, err = k.Bytes(key)
		return err
	})
	return value, refusal, failure
}

// tryAdded tests whether the store accepts an added key, by storing a value. If the write fails
// because the disk is full, the store is assumed to accept the key.
func (k Keys) tryAdded(key, value []byte) (refusal, failure error) {
	refusal, failure = k.askTwice(func() error { return k.Store.Set(key, value) })
	switch {
	case failure != nil || vfs.IsFull(refusal):
		return nil, failure
	case refusal != nil:
		return fmt.Errorf("the StableStore does not keep the key %s: %w", key, refusal), nil
	}
	kept, unread, failure := k.ReadAdded(key)
	if failure == nil && unread == nil && len(kept) < len(value) {
		return fmt.Errorf("the StableStore drops the key %s", key), nil
	}
	return nil, failure
}

// OpenAdded reads one of this library's added keys, for a caller that may write the key later. If
// the key has no value yet, OpenAdded tests that the store accepts the key by writing a
// placeholder, the argument empty. The test is needed because a store may accept the keys of
// earlier releases and still refuse a newer key. k.Store must be the result of Check.
func (k Keys) OpenAdded(key, empty []byte) (value []byte, refusal, failure error) {
	value, refusal, failure = k.ReadAdded(key)
	if !k.IsNative && len(value) == 0 && refusal == nil && failure == nil {
		refusal, failure = k.tryAdded(key, empty)
	}
	return value, refusal, failure
}

// Check returns the store that the node must use in place of k.Store. If k.Store refuses the added
// keys, the returned store discards writes of those keys, and refusal says why. A store that
// already holds a value for an added key is known to accept them.
func (k Keys) Check() (checked Store, refusal, failure error) {
	if k.IsNative {
		return k.Store, nil, nil
	}
	if k.Store, failure = k.TranslateNotFound(); failure != nil {
		return nil, nil, failure
	}
	for _, key := range [][]byte{LastVoteID, Admission, Unrestored} { // these keys have byte values
		if value, refusal, failure := k.ReadAdded(key); failure != nil || refusal == nil && len(value) > 0 {
			return k.Store, nil, failure
		}
	}
	// The test value is 8 zero bytes, because some stores parse every value as a number. It is not
	// a valid vote, so decodeID ignores it.
	if refusal, failure = k.tryAdded(LastVoteID, make([]byte, 8)); refusal != nil {
		return threeKeyStore{k.Store}, refusal, nil
	}
	return k.Store, nil, failure
}

// DiscardsAdded reports whether a store that Check has returned discards the added keys.
func DiscardsAdded(s Store) bool {
	_, ok := s.(threeKeyStore)
	return ok
}

func isAdded(key []byte) bool {
	return slices.ContainsFunc(added, func(own []byte) bool { return bytes.Equal(key, own) })
}

// threeKeyStore wraps a store that accepts only the keys of hashicorp/raft. It discards writes of
// the added keys, and reports those keys as missing.
type threeKeyStore struct{ Store }

func (s threeKeyStore) Set(key, val []byte) error {
	if isAdded(key) {
		return nil
	}
	return s.Store.Set(key, val)
}

func (s threeKeyStore) SetUint64(key []byte, val uint64) error {
	if isAdded(key) {
		return nil
	}
	return s.Store.SetUint64(key, val)
}

func (s threeKeyStore) Get(key []byte) ([]byte, error) {
	if isAdded(key) {
		return nil, nil
	}
	return s.Store.Get(key)
}

func (s threeKeyStore) GetUint64(key []byte) (uint64, error) {
	if isAdded(key) {
		return 0, nil
	}
	return s.Store.GetUint64(key)
}

// translatingStore wraps a store that reports missing keys with a nonstandard error, and translates
// that error. hashicorp/raft tolerates such stores for the vote keys.
type translatingStore struct {
	Store
	missing string // the text of the store's error for a missing key
}

var errNotFound = errors.New("not found")

func (s translatingStore) Get(key []byte) ([]byte, error) {
	v, err := s.Store.Get(key)
	return v, s.translate(key, err)
}

func (s translatingStore) GetUint64(key []byte) (uint64, error) {
	v, err := s.Store.GetUint64(key)
	return v, s.translate(key, err)
}

// translate replaces the store's error for a missing key by the standard one. It never does so for
// CurrentTerm, so that an unreadable store is not mistaken for an empty one.
func (s translatingStore) translate(key []byte, err error) error {
	if err != nil && err.Error() == s.missing && !bytes.Equal(key, CurrentTerm) {
		return errNotFound
	}
	return err
}

// TranslateNotFound tests how the store reports a missing key and, if the error is nonstandard,
// returns a wrapper that translates it. The store must return the same error twice. Otherwise a
// transient failure could be mistaken for "not found", and the same failure could later make a
// stored vote look absent.
func (k Keys) TranslateNotFound() (Store, error) {
	if k.IsNative {
		return k.Store, nil
	}
	var texts []string
	refusal, failure := k.askTwice(func() error {
		_, err := k.Bytes([]byte("NoSuchKey"))
		if err != nil {
			texts = append(texts, err.Error())
		}
		return err
	})
	if refusal == nil || texts[0] != texts[1] {
		return k.Store, failure
	}
	return translatingStore{k.Store, texts[0]}, nil
}
