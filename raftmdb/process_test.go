//go:build cgo

package raftmdb

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
)

// This file tests the locks between processes, and a store whose process is killed.

// childRole is the environment variable that makes the test binary run as a child process that
// opens a store.
const childRole = "RAFTMDB_CHILD"

// beChild is the main function of a child process. It acts on the store in the directory base, and
// prints the results. The argument role selects the action.
func beChild(role, base string) {
	switch role {
	case "store": // write entries, and print the index of the last durable entry
		s, err := NewMDBStoreWithSize(base, 1)
		if err != nil {
			fmt.Println(err)
			return
		}
		for i := uint64(1); ; i += 3 {
			if err := errors.Join(s.StoreLogs(entries(i, i+2, 1)), s.SetUint64([]byte("last"), i+2)); err != nil {
				fmt.Println(err)
				return
			}
			fmt.Println(i + 2)
		}
	case "raft-mdb": // keep the LMDB environment open, as raft-mdb does
		e, err := openEnv(filepath.Join(base, "mdb"), 1<<20, true)
		fmt.Println("open:", err)
		_, _ = io.Copy(io.Discard, os.Stdin)
		e.close()
	case "try": // try to take the lock for which raft-mdb would wait
		f, err := os.OpenFile(filepath.Join(base, "mdb", lockFile), os.O_RDWR, 0)
		if err == nil {
			err = syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_RDLCK, Len: 1})
		}
		fmt.Println("lock:", err)
	}
}

// startChild starts a process that ends with the test, and returns a scanner of its standard
// output. The output remains readable after the process has ended.
func startChild(t *testing.T, role, base string) (*child.Child, *bufio.Scanner) {
	t.Helper()
	r, w, err := os.Pipe()
	must(t, err)
	defer w.Close()
	t.Cleanup(func() { r.Close() })
	cmd := exec.Command(os.Args[0], base)
	cmd.Env = append(os.Environ(), childRole+"="+role)
	cmd.Stdout, cmd.Stderr = w, os.Stderr
	c, err := child.Start(cmd)
	must(t, err)
	t.Cleanup(c.Kill)
	return c, bufio.NewScanner(r)
}

// After a process is killed at any moment, its store opens with all acknowledged writes and is no
// longer locked.
func TestKilled(t *testing.T) {
	base := t.TempDir()
	for run := range 3 {
		must(t, os.RemoveAll(filepath.Join(base, "mdb")))
		writer, out := startChild(t, "store", base)
		var said uint64
		for range 20 * (run + 1) {
			if _, err := fmt.Sscan(scan(t, out), &said); err != nil {
				t.Fatal(out.Text())
			}
		}
		if run == 0 {
			if _, err := NewMDBStore(base); !errors.Is(err, ErrLocked) || !strings.Contains(err.Error(), base) {
				t.Errorf("the directory is in use, and opening it returns %v", err)
			}
		}
		writer.Kill()
		for out.Scan() {
			_, _ = fmt.Sscan(out.Text(), &said)
		}
		s := openIn(t, base)
		last, err1 := s.LastIndex()
		noted, err2 := s.GetUint64([]byte("last"))
		must(t, err1, err2)
		if last < said || noted < said || noted > last {
			t.Errorf("%d entries were acknowledged, but the log has %d and the stable value says %d", said, last, noted)
		}
		must(t, s.ReadLogs(1, last, func(l *raft.Log) bool { return true }), s.Close())
	}
}

func scan(t *testing.T, out *bufio.Scanner) string {
	t.Helper()
	if !out.Scan() {
		t.Fatalf("the process has ended: %v", out.Err())
	}
	return out.Text()
}

// This store and raft-mdb cannot have the same directory open at once, whichever of them opens it
// first. That holds even though raft-mdb ignores the lock that this store takes on the directory
// itself.
func TestLockedByRaftMDB(t *testing.T) {
	s := openNew(t)
	expectLocked(t, s)
	must(t, s.Close())
	_, out := startChild(t, "raft-mdb", s.base())
	if got := scan(t, out); got != "open: <nil>" {
		t.Fatal(got)
	}
	if _, err := NewMDBStore(s.base()); !errors.Is(err, ErrLocked) {
		t.Errorf("raft-mdb has the directory open, and opening it returns %v", err)
	}
}

// expectLocked checks that other programs can't open the directory of a store.
func expectLocked(t *testing.T, s *MDBStore) {
	t.Helper()
	_, out := startChild(t, "try", s.base())
	if got, want := scan(t, out), fmt.Sprint("lock: ", syscall.EAGAIN); got != want {
		t.Errorf("another program gets %q, want %q", got, want)
	}
}

// Opening a directory a second time in the same process fails with ErrLocked. Otherwise closing the
// second store would release the file locks that LMDB holds for the first store.
func TestOpenTwice(t *testing.T) {
	s := openNew(t)
	link := filepath.Join(t.TempDir(), "link")
	must(t, os.Symlink(s.base(), link))
	for _, base := range []string{s.base(), link} {
		if _, err := NewMDBStore(base); !errors.Is(err, ErrLocked) {
			t.Errorf("got %v, want %v", err, ErrLocked)
		}
	}
	must(t, s.StoreLogs(entries(1, 3, 1)))
	expectLocked(t, s) // the failed attempts have not released the store's lock
}

// A child process that starts while the directory is open does not keep it locked.
func TestDirectoryIsUnlockedBesideAChildProcess(t *testing.T) {
	s := openNew(t)
	child.Inherit(t)
	must(t, s.Close())

	reader, err := openReadOnly(s.dir.path)
	must(t, err)
	child.Inherit(t)
	must(t, reader.Close())

	errReload, original := errors.New("the disk fails"), reload
	reload = func(string) error {
		child.Inherit(t)
		return errReload
	}
	_, err = NewMDBStore(s.base())
	if reload = original; !errors.Is(err, errReload) {
		t.Fatalf("got %v, want %v", err, errReload)
	}

	s, err = NewMDBStore(s.base())
	must(t, err)
	must(t, s.Close())
}
