//go:build cgo

package raftmdb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"flag"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

var damages = flag.Int("damages", 100, "how many times a file is damaged at random")

const pageSize = 4096

// damage returns a copy of a file that is damaged somewhere.
func damage(whole []byte, rng *rand.Rand) (what string, b []byte) {
	b = bytes.Clone(whole)
	at := rng.IntN(len(b))
	switch rng.IntN(8) {
	case 0:
		return "cut", b[:at]
	case 1:
		clear(b[at&^511:][:512])
		return "a sector is empty", b
	case 2:
		copy(b[at&^(pageSize-1):][:pageSize], b[rng.IntN(len(b))&^(pageSize-1):])
		return "a page is another's", b
	case 3:
		at = at&pageSize + at%(pageHead+metaSize) // what the first two pages say
	case 4:
		at = at&^(pageSize-1) + at%100 // the head of a page, and the places of its nodes
	}
	b[at] ^= 1 << rng.IntN(8)
	return "a flipped bit", b
}

// Whatever happens to a file that was closed, it is refused with the remedy, or has all that was stored and
// can be used.
func TestDamage(t *testing.T) {
	s := openNew(t)
	must(t, s.SetAll([]raft.StableValue{{Key: []byte("CurrentTerm"), Number: 7}, {Key: []byte("LastVoteCand"), Bytes: []byte("127.0.0.1:7001")}, {Key: []byte("LastVoteTerm"), Number: 7}}))
	for i := range uint64(300) {
		must(t, s.StageCommitIndex(i), s.StoreLog(&raft.Log{Index: i + 1, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, int(i%17*20+i/299*9000))}))
	}
	must(t, s.DeleteRange(1, 100))
	want, err := stateOf(s)
	must(t, err, s.Close())
	path := s.dir.data()
	whole, err := os.ReadFile(path)
	must(t, err)

	counts := map[string]int{}
	for seed := range *damages {
		what, b := damage(whole, rand.New(rand.NewPCG(uint64(seed), 0)))
		must(t, os.WriteFile(path, b, fileMode))
		got := ""
		s, err := open(s.base(), 0, false)
		if err == nil {
			if got, err = stateOf(s); err == nil {
				must(t, s.StoreLogs(entries(301, 400, 2)), s.DeleteRange(101, 350), s.StoreLogs(entries(401, 500, 2)))
			}
			must(t, s.Close())
		}
		switch {
		case err != nil && !strings.Contains(err.Error(), remedy):
			t.Errorf("seed %d, %s: %v", seed, what, err)
		case err != nil:
			counts[what+": refused"]++
		case got == want:
			counts[what+": nothing lost"]++
		default:
			i := 0
			for i < min(len(got), len(want)) && got[i] == want[i] {
				i++
			}
			t.Errorf("seed %d, %s: it has %.80s, not %.80s", seed, what, got[i:], want[i:])
		}
	}
	t.Log(counts)
}

// Term and vote have no checksum of their own: Close leaves one, which counts until somebody writes.
func TestSeal(t *testing.T) {
	s := openNew(t)
	must(t, s.Set([]byte("LastVoteCand"), []byte("127.0.0.1:7001")), s.Close())
	path := s.dir.data()
	whole, err := os.ReadFile(path)
	must(t, err, os.WriteFile(path, bytes.ReplaceAll(whole, []byte(":7001"), []byte(":7002")), fileMode))
	if s, err := open(s.base(), 0, false); err == nil {
		s.Close()
		t.Error("a vote for another is not noticed")
	} else if !strings.Contains(err.Error(), "has changed since the file was closed") || !strings.Contains(err.Error(), remedy) {
		t.Error(err)
	}

	must(t, os.WriteFile(path, whole, fileMode))
	e, err := openEnv(s.dir.path, 1<<20, false)
	must(t, err, e.write(func(tx txn) error { // as raft-mdb, which leaves the seal as it is
		conf, err := tx.open("conf", false)
		return errors.Join(err, tx.put(conf, []byte("LastVoteCand"), []byte("127.0.0.1:7003")))
	}))
	e.close()
	if vote, err := openIn(t, s.base()).Get([]byte("LastVoteCand")); string(vote) != "127.0.0.1:7003" || err != nil {
		t.Errorf("got %s, %v", vote, err)
	}
}

// What is no environment of this package is refused, and stays as it is.
func TestOtherFiles(t *testing.T) {
	other := func(t *testing.T, steps ...func(txn) error) []byte {
		dir := t.TempDir()
		e, err := openEnv(dir, 1<<20, false)
		must(t, err)
		for _, step := range steps {
			must(t, e.write(step))
		}
		e.close()
		b, err := os.ReadFile(dir + "/" + dataFile)
		must(t, err)
		return b
	}
	for name, tt := range map[string]struct {
		b    []byte
		want string
	}{
		"empty":           {nil, "EOF"},
		"text":            {bytes.Repeat([]byte("text"), 1<<12), "not an LMDB file"},
		"one page":        {other(t, func(txn) error { return nil })[:pageSize], "EOF"},
		"another program": {other(t, func(tx txn) error { return tx.put(1, []byte("k"), []byte("v")) }), "another program"},
		"another program's databases": {other(t, func(tx txn) error {
			_, err := tx.open("logs", true)
			return err
		}), "lost its database"},
		"all databases lost": {other(t, func(txn) error { return nil }, func(tx txn) error {
			return tx.put(1, []byte("k"), []byte("v"))
		}, func(tx txn) error {
			c, err := tx.cursor(1)
			must(t, err)
			defer c.close()
			_, _, err = c.first()
			return errors.Join(err, c.delete())
		}), "lost its database"},
		"a page of the log where term and vote were": {other(t, func(tx txn) error {
			conf, err := tx.open("conf", true)
			return errors.Join(err, tx.put(conf, uint64Bytes(1), stored(&raft.Log{Index: 1})))
		}), "log entries are stored among"},
		"term and vote where the log was": {other(t, func(tx txn) error {
			logs, err := tx.open("logs", true)
			return errors.Join(err, tx.put(logs, []byte("CurrentTerm"), uint64Bytes(1)))
		}), "is not an 8-byte index"},
		"an older page": {func() []byte {
			b := other(t, func(tx txn) error {
				_, err := tx.open("logs", true)
				return err
			})
			b[pageSize+pageHead+24+dbSize+32]++ // how many entries the newest first page says that there are
			return b
		}(), "has 1 entries, not 2"},
		"first pages of an empty file": {append(other(t, func(txn) error { return nil }), make([]byte, 20*pageSize)...), "describe an empty file"},
		"a later format": {func() []byte {
			b := other(t, func(txn) error { return nil })
			binary.NativeEndian.PutUint32(b[pageHead+4:], 2)
			return b
		}(), "version 2"},
	} {
		t.Run(name, func(t *testing.T) {
			base := t.TempDir()
			must(t, os.Mkdir(base+"/mdb", dirMode), os.WriteFile(base+"/mdb/"+dataFile, tt.b, fileMode))
			s, err := NewMDBStore(base)
			if err == nil {
				s.Close()
				t.Fatal("opened")
			}
			if !strings.Contains(err.Error(), tt.want) || !strings.Contains(err.Error(), remedy) {
				t.Error(err)
			}
			if b, err := os.ReadFile(base + "/mdb/" + dataFile); err != nil || !bytes.Equal(b, tt.b) {
				t.Errorf("the file has changed: %v", err)
			}
		})
	}
}

// A crash during the first transaction of raft-mdb leaves an environment without databases, and perhaps some of their pages.
// Nothing has ever been acknowledged of it.
func TestFirstStartCutOff(t *testing.T) {
	for _, more := range []int{0, 3 * pageSize} {
		base := t.TempDir()
		dir := filepath.Join(base, "mdb")
		must(t, os.Mkdir(dir, dirMode))
		e, err := openEnv(dir, 1<<20, false)
		must(t, err)
		e.close()
		must(t, os.Truncate(filepath.Join(dir, dataFile), int64(2*pageSize+more)))
		s := openIn(t, base)
		must(t, s.StoreLogs(entries(1, 3, 1)))
		if got := contents(t, reopen(t, s)); got != "1..3: 1@1 2@1 3@1" {
			t.Error(got)
		}
	}
}

// The file of the locks has nothing that is needed.
func TestLockFileLost(t *testing.T) {
	for name, damage := range map[string]func(path string) error{
		"deleted": os.Remove,
		"cut":     func(path string) error { return os.Truncate(path, 100) },
		"garbage": func(path string) error { return os.WriteFile(path, bytes.Repeat([]byte{0xff}, 9000), fileMode) },
	} {
		t.Run(name, func(t *testing.T) {
			s := openNew(t)
			must(t, s.StoreLogs(entries(1, 3, 1)), s.Close(), damage(s.dir.lock.Name()))
			again := openIn(t, s.base())
			must(t, again.StoreLogs(entries(4, 4, 1)))
			if got := contents(t, again); got != "1..4: 1@1 2@1 3@1 4@1" {
				t.Error(got)
			}
		})
	}
}
