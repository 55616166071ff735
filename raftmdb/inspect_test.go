//go:build cgo

package raftmdb

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/raftadmin"
)

// serverFiles writes the files of n1, one of two voters, and returns their directory. The log has
// the entries from deleted+1 to 100. The argument snapshot is the index of the server's snapshot,
// or 0 for no snapshot.
func serverFiles(t *testing.T, snapshot, deleted uint64) string {
	t.Helper()
	var members raft.Configuration
	for _, id := range []raft.ServerID{"n1", "n2"} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		defer l.Close()
		members.Servers = append(members.Servers, raft.Server{ID: id, Address: raft.ServerAddress(l.Addr().String())})
	}
	logs := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(members)}}
	for i := uint64(2); i <= 100; i++ {
		logs = append(logs, &raft.Log{Index: i, Term: 5, Data: fmt.Appendf(nil, "entry %d %200s", i, "")})
	}
	s := openNew(t)
	must(t, s.SetUint64([]byte("CurrentTerm"), 5), s.Set([]byte("ServerID"), []byte("n1")), s.StoreLogs(logs), s.DeleteRange(0, deleted), s.Close())
	if snapshot > 0 {
		snaps, err := raft.NewFileSnapshotStore(s.base(), 1, io.Discard)
		must(t, err)
		_, trans := raft.NewInmemTransport("")
		sink, err := snaps.Create(1, snapshot, 5, members, 1, trans)
		must(t, err)
		_, err = io.WriteString(sink, "the state")
		must(t, err, sink.Close())
	}
	return s.base()
}

// raftctl runs raftadmin.Main and returns its exit status and output.
func raftctl(t *testing.T, args ...string) (exit int, text string) {
	t.Helper()
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	must(t, err)
	defer func(stdout, stderr *os.File) { os.Stdout, os.Stderr = stdout, stderr }(os.Stdout, os.Stderr)
	os.Stdout, os.Stderr = out, out
	exit = raftadmin.Main(args)
	b, err := os.ReadFile(out.Name())
	must(t, err, out.Close())
	return exit, string(b)
}

// filesIn returns the modification time and content of everything in a directory.
func filesIn(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := map[string]string{}
	must(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		var b []byte
		if !info.IsDir() {
			b, err = os.ReadFile(path)
		}
		all[path] = info.ModTime().String() + string(b)
		return err
	}))
	return all
}

// expectInspect runs raftctl inspect and checks its exit status and output. It also checks that the
// command changes no file.
func expectInspect(t *testing.T, path string, wantExit int, want string) {
	t.Helper()
	before := filesIn(t, path)
	if exit, text := raftctl(t, "inspect", "-log", path); exit != wantExit || !strings.Contains(text, want) {
		t.Errorf("exit status %d, want %d and %q:\n%.1000s", exit, wantExit, want, text)
	}
	if !maps.Equal(before, filesIn(t, path)) {
		t.Error("raftctl inspect has changed the files")
	}
}

// writeDirectly runs a transaction on a named database as raft-mdb would, without updating the
// checksum that Close writes.
func writeDirectly(t *testing.T, base, name string, f func(txn, database) error) {
	t.Helper()
	e, err := openEnv(filepath.Join(base, "mdb"), 1<<20, false)
	must(t, err)
	defer e.close()
	must(t, e.write(func(tx txn) error {
		db, err := tx.open(name, true)
		return errors.Join(err, f(tx, db))
	}))
}

func TestInspectHealthy(t *testing.T) {
	for _, c := range [][2]uint64{{0, 0}, {50, 0}, {50, 30}, {50, 50}, {100, 90}, {100, 100}, {200, 20}} {
		base := serverFiles(t, c[0], c[1])
		for _, path := range []string{"", "mdb", "mdb/data.mdb"} {
			expectInspect(t, filepath.Join(base, path), 0, "n2")
		}
		writeDirectly(t, base, "conf", func(tx txn, db database) error { return tx.put(db, []byte("CurrentTerm"), uint64Bytes(6)) })
		expectInspect(t, base, 0, "6, no vote")
		must(t, os.Remove(filepath.Join(base, "mdb", lockFile)))
		expectInspect(t, base, 0, "is whole")
	}
}

// raftctl inspect accepts files that raft-mdb wrote. Such files have no database "meta". If
// raft-mdb's first start was interrupted, they have no databases at all.
func TestInspectRaftMDB(t *testing.T) {
	base := t.TempDir()
	dir := filepath.Join(base, "mdb")
	must(t, os.Mkdir(dir, dirMode))
	e, err := openEnv(dir, 1<<20, false)
	must(t, err)
	e.close()
	expectInspect(t, dir, 0, "empty")
	writeDirectly(t, base, "conf", func(tx txn, db database) error { return tx.put(db, []byte("CurrentTerm"), uint64Bytes(1)) })
	expectInspect(t, dir, 1, `lost its database "logs"`)
	writeDirectly(t, base, "logs", func(tx txn, db database) error {
		return tx.put(db, uint64Bytes(1), stored(&raft.Log{Index: 1, Term: 1}))
	})
	expectInspect(t, dir, 0, "entries 1 to 1")
}

func TestInspectDamaged(t *testing.T) {
	type harm func(t *testing.T, base string)
	inFile := func(pattern string, to func([]byte) []byte) harm {
		return func(t *testing.T, base string) {
			names, err := filepath.Glob(filepath.Join(base, pattern))
			must(t, err)
			b, err := os.ReadFile(names[0])
			must(t, err, os.WriteFile(names[0], to(b), fileMode))
		}
	}
	replace := func(pattern, from, to string) harm {
		return inFile(pattern, func(b []byte) []byte { return bytes.ReplaceAll(b, []byte(from), []byte(to)) })
	}
	remove := func(name string) harm {
		return func(t *testing.T, base string) { must(t, os.RemoveAll(filepath.Join(base, name))) }
	}
	inStore := func(f func(*MDBStore) error) harm {
		return func(t *testing.T, base string) {
			s := openIn(t, base)
			must(t, f(s), s.Close())
		}
	}
	const data = "mdb/" + dataFile
	whole := serverFiles(t, 50, 30)
	for name, tt := range map[string]struct {
		do   harm
		want string
	}{
		"a byte of an entry":       {replace(data, "entry 80", "entry 81"), "entry 80 is corrupt"},
		"a byte of a stable value": {replace(data, "ServerIDn1", "ServerIDn2"), "has changed since the file was closed"},
		"half of the file":         {inFile(data, func(b []byte) []byte { return b[:len(b)/2] }), remedy},
		"nothing in the file":      {inFile(data, func([]byte) []byte { return nil }), remedy},
		"no beginning":             {inFile(data, func(b []byte) []byte { clear(b[:pageSize]); return b }), "first pages are damaged"},
		"zeroed pages":             {inFile(data, func(b []byte) []byte { clear(b[len(b)/2:]); return b }), remedy},
		"no file":                  {remove(data), "no log"},
		"no snapshot":              {remove("snapshots"), "no usable snapshot"},
		"a byte of a snapshot":     {replace("snapshots/*/state.bin", "the", "The"), "CRC"},
		"a snapshot's index":       {replace("snapshots/*/meta.json", `"Index":50`, `"Index":51`), "meta.json"},
		"a gap after the snapshot": {inStore(func(s *MDBStore) error { return s.DeleteRange(1, 70) }), "there is a gap"},
		"entries between others":   {inStore(func(s *MDBStore) error { return s.DeleteRange(70, 72) }), "3 entries between 70 and 72"},
		"an old term":              {inStore(func(s *MDBStore) error { return s.SetUint64([]byte("CurrentTerm"), 2) }), "forgotten its votes"},
		"a decreasing term":        {inStore(func(s *MDBStore) error { return s.StoreLogs(entries(101, 101, 2)) }), "entry 101 is of term 2"},
		"a huge last index":        {inStore(func(s *MDBStore) error { return s.StoreLog(&raft.Log{Index: 1 << 60, Term: 5}) }), "not checked"},
	} {
		t.Run(name, func(t *testing.T) {
			base := t.TempDir()
			must(t, os.CopyFS(base, os.DirFS(whole)))
			tt.do(t, base)
			expectInspect(t, base, 1, tt.want)
		})
	}
}

// raftctl inspect never crashes on a randomly damaged file. It reports the damage, or prints the
// same as for the intact file.
func TestInspectRandomDamage(t *testing.T) {
	base := serverFiles(t, 50, 30)
	_, want := raftctl(t, "inspect", "-log", base)
	path := filepath.Join(base, "mdb", dataFile)
	whole, err := os.ReadFile(path)
	must(t, err)
	for seed := range *damages {
		what, b := storetest.Damage(whole, ownFormat.head+metaSize, seed)
		must(t, os.Remove(path), os.WriteFile(path, b, fileMode))
		if exit, text := raftctl(t, "inspect", "-log", base); exit != 1 && text != want {
			t.Errorf("seed %d, %s: exit status %d:\n%.1000s", seed, what, exit, text)
		}
	}
}

func TestInspectInUse(t *testing.T) {
	s := openNew(t)
	if exit, text := raftctl(t, "inspect", s.base()); exit != 2 || !strings.Contains(text, "stop it first") {
		t.Errorf("exit status %d: %s", exit, text)
	}
	expectLocked(t, s)
	must(t, s.Close())
	_, out := startChild(t, "raft-mdb", s.base())
	scan(t, out)
	expectInspect(t, s.base(), 2, "stop it first")
}

func TestRecoverCommand(t *testing.T) {
	base := serverFiles(t, 50, 30)
	if exit, text := raftctl(t, "recover", "-yes", base); exit != 0 {
		t.Fatalf("exit status %d: %s", exit, text)
	}
	if exit, text := raftctl(t, "inspect", base); exit != 0 || strings.Count(text, "Voter") != 1 {
		t.Errorf("exit status %d, want 0 and one voter:\n%s", exit, text)
	}
}
