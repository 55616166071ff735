//go:build cgo

package raftmdb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"flag"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/internal/vfs"
)

var damages = flag.Int("damages", 100, "how many times a file is damaged at random")

const pageSize = storetest.PageSize

// If a file is damaged after Close, the store either refuses to open with an error that says what
// to do, or still has all its data and accepts writes.
func TestDamage(t *testing.T) {
	s := openNew(t)
	storetest.Fill(t, s)
	want, err := stateOf(s)
	must(t, err, s.Close())
	path := s.dir.data()
	whole, err := os.ReadFile(path)
	must(t, err)

	file := storetest.ClosedFile{Bytes: whole, MetaBytes: ownFormat.head + metaSize, State: want, Remedy: remedy}
	file.CheckDamage(t, *damages, func(b []byte) (string, error) {
		must(t, os.WriteFile(path, b, fileMode))
		s, err := open(s.base(), 0, false)
		if err != nil {
			return "", err
		}
		got, err := stateOf(s)
		if err == nil {
			must(t, s.StoreLogs(entries(301, 400, 2)), s.DeleteRange(101, 350), s.StoreLogs(entries(401, 500, 2)))
		}
		must(t, s.Close())
		return got, err
	})
}

// Close stores a checksum of the term and vote, called the seal. When the store is next opened, it
// uses the seal to detect damage. It skips that check if another program has written to the file in
// the meantime.
func TestSeal(t *testing.T) {
	s := openNew(t)
	must(t, s.Set([]byte("LastVoteCand"), []byte("127.0.0.1:7001")), s.Close())
	path := s.dir.data()
	whole, err := os.ReadFile(path)
	must(t, err, os.WriteFile(path, bytes.ReplaceAll(whole, []byte(":7001"), []byte(":7002")), fileMode))
	if s, err := open(s.base(), 0, false); err == nil {
		s.Close()
		t.Error("the store opened although its stored vote was changed")
	} else if !strings.Contains(err.Error(), "has changed since the file was closed") || !strings.Contains(err.Error(), remedy) {
		t.Error(err)
	}

	must(t, os.WriteFile(path, whole, fileMode))
	e, err := openEnv(s.dir.path, 1<<20, false)
	must(t, err, e.write(func(tx txn) error { // write as raft-mdb does, without updating the seal
		conf, err := tx.open("conf", false)
		return errors.Join(err, tx.put(conf, []byte("LastVoteCand"), []byte("127.0.0.1:7003")))
	}))
	e.close()
	if vote, err := openIn(t, s.base()).Get([]byte("LastVoteCand")); string(vote) != "127.0.0.1:7003" || err != nil {
		t.Errorf("the vote is %s, %v, want the vote that raft-mdb wrote", vote, err)
	}
}

// The store refuses a data file that is damaged or belongs to another program, and does not change
// the file.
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
			// Change the count of entries in the newest meta page.
			b[pageSize+ownFormat.head+24+dbSize+32]++
			return b
		}(), "has 1 entries, not 2"},
		"first pages of an empty file": {append(other(t, func(txn) error { return nil }), make([]byte, 20*pageSize)...), "describe an empty file"},
		"a later format": {func() []byte {
			b := other(t, func(txn) error { return nil })
			binary.NativeEndian.PutUint32(b[ownFormat.head+4:], 2)
			return b
		}(), "version 2"},
	} {
		t.Run(name, func(t *testing.T) {
			base := t.TempDir()
			must(t, os.Mkdir(base+"/mdb", dirMode), os.WriteFile(base+"/mdb/"+dataFile, tt.b, fileMode))
			s, err := NewMDBStore(base)
			if err == nil {
				s.Close()
				t.Fatal("the store opened the file")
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

// If raft-mdb crashes during its first transaction, the file has no databases, although it may
// contain pages that were written for them. No write was ever acknowledged, so the file opens as an
// empty store.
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

// The store opens with all its data when its lock file is missing or damaged.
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

// A file of the other version of LMDB, or an unknown library, is no damage. It must not lead
// anybody to discard the files, which stay as they are.
func TestOtherVersionIsNoDamage(t *testing.T) {
	s := openNew(t)
	must(t, s.Close())
	file, err := os.ReadFile(s.dir.data())
	must(t, err)
	check := func(want string) {
		t.Helper()
		_, writing := NewMDBStore(s.base())
		_, reading := openReadOnly(s.dir.path)
		for _, err := range []error{writing, reading} {
			if !vfs.IsUnreadable(err) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "damaged") {
				t.Errorf("got %v, want %q", err, want)
			}
		}
		if b, err := os.ReadFile(s.dir.data()); err != nil || !bytes.Equal(b, file) {
			t.Errorf("the file has changed: %v", err)
		}
	}

	copy(file[otherFormat.head-8:], file[ownFormat.head-8:ownFormat.head+metaSize])
	must(t, os.WriteFile(s.dir.data(), file, fileMode))
	check("the format of LMDB " + otherFormat.name)
	check("run the program with " + otherFormat.name)

	defer func(real func() (int, int, int)) { libraryVersion = real }(libraryVersion)
	for _, v := range [][3]int{{0, 9, 90}, {1, 0, 90}, {1, 1, 0}, {2, 0, 0}} {
		libraryVersion = func() (int, int, int) { return v[0], v[1], v[2] }
		check("needs LMDB 0.9 or 1.0")
	}
	for _, v := range [][3]int{{0, 9, 24}, {1, 0, 2}} {
		libraryVersion = func() (int, int, int) { return v[0], v[1], v[2] }
		must(t, checkLibrary())
	}
}

// LMDB 1.0 itself refuses a file whose meta page counts too many pages, which 0.9 ignores.
func TestWrongCountOfPages(t *testing.T) {
	s := openNew(t)
	must(t, s.Close())
	file, err := os.ReadFile(s.dir.data())
	must(t, err)
	for _, meta := range []int{0, pageSize} {
		order.PutUint64(file[meta+ownFormat.head+24+dbSize+16:], 1<<20) // the leaves of the list of databases
	}
	must(t, os.WriteFile(s.dir.data(), file, fileMode))
	check := func(store io.Closer, err error) {
		t.Helper()
		if err == nil {
			must(t, store.Close())
		} else if !strings.Contains(err.Error(), remedy) {
			t.Error(err)
		}
	}
	check(openReadOnly(s.dir.path))
	check(NewMDBStore(s.base()))
}
