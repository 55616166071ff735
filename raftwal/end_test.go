package raftwal

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/wal"
)

// This file tests the mark: a file that records where the log ends. Open uses the mark to detect
// that the log has lost its last records.

var markPath = filepath.Join("d", wal.MarkName)

// rewrite replaces the content of a file by the result of change, and returns the former content.
func rewrite(t *testing.T, d *crashtest.Disk, name string, change func([]byte) []byte) []byte {
	t.Helper()
	f, err := d.Open(name)
	must(t, err)
	old, err := io.ReadAll(f)
	must(t, errors.Join(err, f.Close()))
	f, err = d.Create(name)
	must(t, err)
	_, err = f.Write(change(bytes.Clone(old)))
	must(t, errors.Join(err, f.Close()))
	return old
}

// checkEndIsKnown makes copies of the store's files, damages the last record in each copy, and
// checks that Open refuses the copy. If the error suggests deleting the file that records where the
// log ends, the store must open after that file is deleted.
func checkEndIsKnown(t *testing.T, s *Store, d *crashtest.Disk) {
	t.Helper()
	g := s.active()
	var last int // the offset of the last record
	rewrite(t, d.Crash(crashtest.Everything), g.Name, func(b []byte) []byte {
		for at := int64(wal.HeaderSize); at < g.End; {
			h, err := wal.ParseHead(b[at:], g.Salt, at)
			must(t, err)
			last, at = int(at), at+h.Size()
		}
		return b
	})
	for name, damage := range map[string]func(b []byte) []byte{
		"cut off":   func(b []byte) []byte { return b[:last] },
		"shortened": func(b []byte) []byte { return b[:g.End-1] },
		"zeroed":    func(b []byte) []byte { clear(b[last:]); return b },
		"flipped":   func(b []byte) []byte { b[last+20] ^= 1; return b },
		"missing":   nil,
	} {
		after := d.Crash(crashtest.Everything)
		if damage == nil {
			must(t, after.Remove(g.Name))
		} else {
			rewrite(t, after, g.Name, damage)
		}
		_, err := openStore(small, after)
		if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), remedy) || !strings.Contains(err.Error(), "acknowledged writes are lost") {
			t.Fatalf("the last record is %s: %v", name, err)
		}
		must(t, after.Remove(markPath))
		if _, again := openStore(small, after); (again == nil) != strings.Contains(err.Error(), "delete "+markPath) {
			t.Fatalf("the last record is %s: %v; without the mark: %v", name, err, again)
		}
	}
}

// After the process is killed, Open detects damage to the last record, whether that record holds
// entries, a vote or a deletion.
func TestEndIsKnownAfterKill(t *testing.T) {
	d, rng := newDisk(), rand.New(rand.NewPCG(1, 0))
	s, err := openStore(small, d)
	must(t, err)
	m := model{values: map[string]string{}}
	for range 100 {
		m, err = act(s, m, rng)
		must(t, err)
		checkEndIsKnown(t, s, d.Disk)
	}
}

// A power cut may leave the file that records where the log ends (the mark) stale, torn, unreadable
// or missing. The log still opens with all its entries. Open also rewrites the mark at once: a
// follower may acknowledge the entries that Open has found, so a later loss of those entries must
// be detected.
func TestMarkAfterPowerCut(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	var versions [][]byte
	for i := range uint64(30) {
		must(t, errors.Join(store(s, 500), s.DeleteRange(1, max(i, 10)-10)))
		versions = append(versions, rewrite(t, d.Crash(crashtest.Everything), markPath, bytes.Clone))
	}
	check := func(after *crashtest.Disk) {
		t.Helper()
		s, err := openStore(small, after)
		must(t, err)
		checkEntries(t, s, 30)
		checkEndIsKnown(t, s, after)
	}
	oldest, newest := versions[0], versions[len(versions)-1]
	for n := range wal.HeaderSize {
		versions = append(versions, newest[:n], append(newest[:n:n], oldest[n:]...))
	}
	for _, mark := range versions {
		after := d.Crash(crashtest.Everything)
		rewrite(t, after, markPath, func([]byte) []byte { return mark })
		check(after)
	}

	missing := d.Crash(crashtest.Everything)
	must(t, missing.Remove(markPath))
	check(missing)

	unreadable, isBad := d.Crash(crashtest.Everything), true
	unreadable.Before = func(op, path string) error {
		isBad = isBad && (path != markPath || op != "create")
		if isBad && path == markPath && op != "open" {
			return syscall.EIO
		}
		return nil
	}
	check(unreadable)
}

// Close syncs the file that records where the log ends, so a damaged last record is detected even
// after a power cut.
func TestEndIsKnownAfterCloseAndPowerCut(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	must(t, errors.Join(store(s, 10), store(s, 10), s.Close()))
	checkEndIsKnown(t, s, d.Crash(crashtest.Nothing))
}

// A separate file records where the log ends. If that file can't be written, the store's calls
// still succeed. Once it can be written again, the store updates it after the next record.
func TestMarkCannotBeWritten(t *testing.T) {
	for _, failing := range []string{"create", "write"} {
		for _, failure := range []syscall.Errno{syscall.ENOSPC, syscall.EIO, syscall.EMFILE} {
			t.Run(fmt.Sprint(failing, " ", failure), func(t *testing.T) {
				d := newDisk()
				d.Before = func(op, path string) error {
					if op == failing && path == markPath {
						return failure
					}
					return nil
				}
				s, err := openStore(small, d)
				must(t, err)
				must(t, errors.Join(store(s, 10), s.Close()))
				s, err = openStore(small, d)
				must(t, err)
				must(t, errors.Join(s.SetUint64([]byte("term"), 2), store(s, 10)))
				d.Before = d.before
				must(t, store(s, 10))
				checkEndIsKnown(t, s, d.Disk)
			})
		}
	}
}

// A separate file records where the log ends. If Open runs out of file descriptors while opening
// that file, Open fails. It must not treat the file as missing and replace it.
func TestMarkCannotBeOpened(t *testing.T) {
	d := newDisk()
	d.Before = func(op, path string) error {
		if path == markPath {
			return syscall.EMFILE
		}
		return nil
	}
	if _, err := openStore(small, d); !errors.Is(err, syscall.EMFILE) {
		t.Errorf("opening: %v", err)
	}
}

// A separate file records where the log ends. Keeping that file up to date costs one write after
// each record's fsync. With NoSync only Close writes the file, because otherwise the update could
// reach the disk before the record.
func TestCallsOfOneWrite(t *testing.T) {
	for noSync, want := range map[bool]string{false: "write .wal, sync .wal, write closed", true: "write .wal"} {
		d := newDisk()
		s, err := openStore(Options{Dir: "d", NoSync: noSync}, d)
		must(t, err)
		must(t, store(s, 10))
		var calls []string
		d.Before = func(op, path string) error {
			if op != "written" {
				calls = append(calls, op+" "+strings.TrimLeft(filepath.Base(path), "01"))
			}
			return nil
		}
		must(t, store(s, 10))
		if got := strings.Join(calls, ", "); got != want {
			t.Errorf("NoSync %t: the calls are %q, want %q", noSync, got, want)
		}
	}
}

// A torn record has no effect. Even if its header is intact and says that a prefix of the log is
// deleted, the prefix stays.
func TestTornRecordDeletesNothing(t *testing.T) {
	d := newDisk()
	s, err := openStore(small, d)
	must(t, err)
	must(t, errors.Join(store(s, 10), store(s, 10), s.DeleteRange(1, 1)))
	mark := rewrite(t, d.Crash(crashtest.Everything), markPath, bytes.Clone)
	must(t, s.StoreLog(&raft.Log{Index: 3, Data: []byte("third")}))
	after := d.Crash(crashtest.Everything)
	rewrite(t, after, markPath, func([]byte) []byte { return mark })
	rewrite(t, after, s.active().Name, func(b []byte) []byte { return bytes.Replace(b, []byte("third"), make([]byte, 5), 1) })
	s, err = openStore(small, after)
	must(t, err)
	if s.first != 1 || s.last() != 2 {
		t.Errorf("the log is %d to %d, want 1 to 2", s.first, s.last())
	}
}

// Once this version has opened a log that an earlier release wrote, it detects damage to that log's
// last record.
func TestEndOfReleasedVersionsIsKnown(t *testing.T) {
	versions, err := filepath.Glob(filepath.Join("testdata", "*"))
	must(t, err)
	for _, version := range versions {
		d := newDisk()
		files, err := os.ReadDir(version)
		must(t, err)
		for _, file := range files {
			content, err := os.ReadFile(filepath.Join(version, file.Name()))
			must(t, err)
			f, err := d.Create(filepath.Join("d", file.Name()))
			must(t, err)
			_, err = f.Write(content)
			must(t, errors.Join(err, f.Close()))
		}
		s, err := openStore(small, d)
		must(t, err)
		checkEndIsKnown(t, s, d.Disk)
	}
}
