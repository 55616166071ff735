package storetest

import (
	"bytes"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// This file checks how a store treats damaged files, entries and keys.

// PageSize is the size of a page in the files of raftboltdb and raftmdb.
const PageSize = 4096

// Damage returns a copy of a database file with one random corruption, and a description of the
// corruption. The file begins with two meta pages, and metaBytes is the number of bytes in use on
// each of them.
func Damage(whole []byte, metaBytes int, seed int) (what string, b []byte) {
	rng := rand.New(rand.NewPCG(uint64(seed), 0))
	b = bytes.Clone(whole)
	at := rng.IntN(len(b))
	switch rng.IntN(8) {
	case 0:
		return "a truncated file", b[:at]
	case 1:
		clear(b[at&^511:][:512])
		return "a zeroed sector", b
	case 2:
		copy(b[at&^(PageSize-1):][:PageSize], b[rng.IntN(len(b))&^(PageSize-1):])
		return "a page copied over another", b
	case 3:
		at = at&PageSize + at%metaBytes // hit a meta page
	case 4:
		at = at&^(PageSize-1) + at%100 // hit the header of a page, or its first elements
	}
	b[at] ^= 1 << rng.IntN(8)
	return "a flipped bit", b
}

// Fill gives a store a term, a vote, a commit index and the entries 101 to 300. The last entry
// spans several pages.
func Fill(t *testing.T, s Store) {
	t.Helper()
	Must(t, s.SetAll([]raft.StableValue{
		{Key: []byte("CurrentTerm"), Number: 7},
		{Key: []byte("LastVoteCand"), Bytes: []byte("127.0.0.1:7001")},
		{Key: []byte("LastVoteTerm"), Number: 7},
	}))
	for i := range uint64(300) {
		Must(t, s.StageCommitIndex(i), s.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, int(i%17*20+i/299*9000))}))
	}
	Must(t, s.DeleteRange(1, 100))
}

// A ClosedFile is the file of a store that was closed cleanly.
type ClosedFile struct {
	Bytes     []byte
	MetaBytes int    // the metaBytes argument to pass to [Damage]
	State     string // the store's state before it was closed, as text
	Remedy    string // the advice that an error about a damaged file must contain
}

// CheckDamage corrupts copies of the file at random. For each copy, the store must either fail with
// an error that contains f.Remedy, or still have all its data. The function load opens a store on a
// copy and returns the store's state.
func (f ClosedFile) CheckDamage(t *testing.T, copies int, load func(damaged []byte) (state string, err error)) {
	counts := map[string]int{}
	for seed := range copies {
		what, b := Damage(f.Bytes, f.MetaBytes, seed)
		switch got, err := load(b); {
		case err != nil && !strings.Contains(err.Error(), f.Remedy):
			t.Errorf("seed %d, %s: the error lacks the remedy: %v", seed, what, err)
		case err != nil:
			counts[what+": refused"]++
		case got == f.State:
			counts[what+": nothing lost"]++
		default:
			i := 0
			for i < min(len(got), len(f.State)) && got[i] == f.State[i] {
				i++
			}
			t.Errorf("seed %d, %s: from the first difference on, the store has %.80s, want %.80s", seed, what, got[i:], f.State[i:])
		}
	}
	t.Log(counts)
}

// PutRaw writes a key and a value into the log of a store, bypassing the store's encoding.
type PutRaw func(t testing.TB, s Store, key, value []byte)

// CheckCorruptEntry checks that GetLog refuses an entry that is malformed or has the wrong index,
// and leaves the caller's Log unchanged. pkg is the prefix of the store's errors, and encode
// returns an entry as the store writes it.
func CheckCorruptEntry(t *testing.T, open Open, put PutRaw, pkg string, encode func(*raft.Log) []byte) {
	good, corrupt := encode(&raft.Log{Index: 5, Term: 1, Data: []byte("x")}), pkg+": entry 5 is corrupt: "
	for _, tt := range []struct {
		name string
		val  []byte
		want string
	}{
		{"empty", []byte{}, corrupt},
		{"cut off", good[:len(good)-1], corrupt},
		{"no map", []byte("garbage"), corrupt},
		{"wrong index", encode(&raft.Log{Index: 6}), corrupt + "the stored entry has index 6"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := open(t)
			put(t, s, []byte{7: 5}, tt.val)
			l := raft.Log{Index: 77}
			if err := s.GetLog(5, &l); err == nil || !strings.HasPrefix(err.Error(), tt.want) {
				t.Errorf("GetLog returned %v, want an error that begins with %q", err, tt.want)
			}
			if l.Index != 77 {
				t.Errorf("the failed GetLog changed the caller's entry to %+v", l)
			}
		})
	}
}

// CheckCorruptKey checks that FirstIndex and DeleteRange fail if the log has a key that is not an
// index.
func CheckCorruptKey(t *testing.T, open Open, put PutRaw) {
	s := open(t)
	put(t, s, []byte("key"), nil)
	if _, err := s.FirstIndex(); err == nil {
		t.Error("FirstIndex accepted a key that is not an index")
	}
	if s.DeleteRange(0, math.MaxUint64) == nil {
		t.Error("DeleteRange accepted a key that is not an index")
	}
}
