package raft

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/hashicorp/raft/internal/clusterid"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file finds out which of this library's added keys a StableStore keeps. Some stores accept only the three keys
// of hashicorp/raft, such as those with one struct field per key.
//
// A store that fails must never be taken for one that refuses a key, because that would hide a vote, an admission or
// the cluster ID. So a refusal counts only if it repeats around a successful read of the term (askTwice). The tests run
// only at the start, so that a later write error is never mistaken for a refusal either.

// askTwice makes a call of a StableStore, and repeats it after an error. refusal is the error if the call failed twice
// while the store worked in between. failure is not nil if the store does not work.
func askTwice(s StableStore, call func() error) (refusal, failure error) {
	err := call()
	if err == nil {
		return nil, nil
	}
	if vfs.IsBroken(err) {
		return nil, err
	}
	if _, err := stableUint64(s, keyCurrentTerm); err != nil {
		return nil, fmt.Errorf("failed to load current term: %w", err)
	}
	if err = call(); vfs.IsBroken(err) {
		return nil, err
	}
	return err, nil
}

// readAdded reads an added key, which the store may refuse.
func readAdded(s StableStore, key []byte) (value []byte, refusal, failure error) {
	refusal, failure = askTwice(s, func() (err error) {
		value, err = stableBytes(s, key)
		return err
	})
	return value, refusal, failure
}

// tryAdded tests whether a store keeps an added key, by storing a value. A store whose disk is full is assumed to.
func tryAdded(s StableStore, key, value []byte) (refusal, failure error) {
	refusal, failure = askTwice(s, func() error { return s.Set(key, value) })
	switch {
	case failure != nil || vfs.IsFull(refusal):
		return nil, failure
	case refusal != nil:
		return fmt.Errorf("the StableStore does not keep the key %s: %w", key, refusal), nil
	}
	kept, unread, failure := readAdded(s, key)
	if failure == nil && unread == nil && len(kept) < len(value) {
		return fmt.Errorf("the StableStore drops the key %s", key), nil
	}
	return nil, failure
}

// openAdded reads an added key that the caller may write later. If there is no value yet, it tests the key with empty,
// since a store may keep the keys of earlier releases and still refuse this one. s must come from checkKeys.
func openAdded(s StableStore, key, empty []byte) (value []byte, refusal, failure error) {
	value, refusal, failure = readAdded(s, key)
	if _, isOurs := batchesOf(s); !isOurs && len(value) == 0 && refusal == nil && failure == nil {
		refusal, failure = tryAdded(s, key, empty)
	}
	return value, refusal, failure
}

// checkKeys returns the store to use in place of s. If s refuses the added keys, that is a threeKeyStore, and refusal
// is the reason. A store that has any added key keeps them.
func checkKeys(s StableStore) (own StableStore, refusal, failure error) {
	if _, ok := batchesOf(s); ok {
		return s, nil, nil // a store with SetAll was written for this library
	}
	if s, failure = inPlainWords(s); failure != nil {
		return nil, nil, failure
	}
	for _, key := range [][]byte{keyLastVoteID, keyAdmission, keyUnrestored} { // those with byte values
		if value, refusal, failure := readAdded(s, key); failure != nil || refusal == nil && len(value) > 0 {
			return s, nil, failure
		}
	}
	// The test value is not a valid vote, so decodeVoteID ignores it. Some stores parse every value as a number.
	if refusal, failure = tryAdded(s, keyLastVoteID, make([]byte, 8)); refusal != nil {
		return threeKeyStore{s}, refusal, nil
	}
	return s, nil, failure
}

// readClusterRecord reads the record of the cluster ID. Its tag is None if there is no record, and Absent if the store
// refuses the key.
func readClusterRecord(s StableStore) (r clusterid.Record, isStored bool, err error) {
	value, refusal, failure := readAdded(s, keyCluster)
	switch {
	case failure != nil:
		return r, false, fmt.Errorf("failed to load the cluster ID: %w", failure)
	case refusal != nil:
		return r, false, nil
	}
	if r, isStored = clusterid.Decode(value); !isStored {
		r.Tag = clusterid.None
	}
	return r, isStored, nil
}

// openClusterRecord is readClusterRecord for a caller that will write the record, so it also tests that. A store may
// keep the keys of earlier releases and still refuse this one. s must come from checkKeys.
func openClusterRecord(s StableStore) (clusterid.Record, error) {
	r, isStored, err := readClusterRecord(s)
	if _, isOurs := batchesOf(s); err != nil || isStored || isOurs || r.Tag == clusterid.Absent {
		return r, err
	}
	if refusal, failure := tryAdded(s, keyCluster, r.Encode()); failure != nil {
		return clusterid.Record{}, fmt.Errorf("failed to store the cluster ID: %w", failure)
	} else if refusal != nil {
		return clusterid.Record{}, nil
	}
	return r, nil
}

// ownKeys are the StableStore keys that this library uses and hashicorp/raft does not.
var ownKeys = [][]byte{keyLastVoteID, keyLeasePromise, keyUnrestored, keyAdmission, keyCluster, keyVersion, keyDiverged}

func isOwnKey(key []byte) bool {
	return slices.ContainsFunc(ownKeys, func(own []byte) bool { return bytes.Equal(key, own) })
}

// threeKeyStore wraps a StableStore that accepts only the keys of hashicorp/raft. It discards writes of this
// library's other keys, and reports those keys as missing.
type threeKeyStore struct{ StableStore }

func (s threeKeyStore) Set(key, val []byte) error {
	if isOwnKey(key) {
		return nil
	}
	return s.StableStore.Set(key, val)
}

func (s threeKeyStore) SetUint64(key []byte, val uint64) error {
	if isOwnKey(key) {
		return nil
	}
	return s.StableStore.SetUint64(key, val)
}

func (s threeKeyStore) Get(key []byte) ([]byte, error) {
	if isOwnKey(key) {
		return nil, nil
	}
	return s.StableStore.Get(key)
}

func (s threeKeyStore) GetUint64(key []byte) (uint64, error) {
	if isOwnKey(key) {
		return 0, nil
	}
	return s.StableStore.GetUint64(key)
}

// ownWords wraps a StableStore that reports missing keys with a nonstandard error, and translates that error.
// hashicorp/raft tolerates such stores for the vote keys.
type ownWords struct {
	StableStore
	missing string // the text of the store's error for a missing key
}

func (s ownWords) Get(key []byte) ([]byte, error) {
	v, err := s.StableStore.Get(key)
	return v, s.plain(key, err)
}

func (s ownWords) GetUint64(key []byte) (uint64, error) {
	v, err := s.StableStore.GetUint64(key)
	return v, s.plain(key, err)
}

// plain translates the store's missing-key error to ErrLogNotFound. It never does so for CurrentTerm, so that
// an unreadable store is not mistaken for an empty one.
func (s ownWords) plain(key []byte, err error) error {
	if err != nil && err.Error() == s.missing && !bytes.Equal(key, keyCurrentTerm) {
		return ErrLogNotFound
	}
	return err
}

// inPlainWords tests how s reports a missing key and, if the error is nonstandard, returns a wrapper that
// translates it. If a passing failure were taken for that error, its next occurrence could hide a vote. So the store
// must give the same error twice.
func inPlainWords(s StableStore) (StableStore, error) {
	var texts []string
	refusal, failure := askTwice(s, func() error {
		_, err := stableBytes(s, []byte("NoSuchKey"))
		if err != nil {
			texts = append(texts, err.Error())
		}
		return err
	})
	if refusal == nil || texts[0] != texts[1] {
		return s, failure
	}
	return ownWords{s, texts[0]}, nil
}
