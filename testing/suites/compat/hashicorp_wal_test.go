package compat

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftwal"
)

// This file tests raftnode and raftctl on directories that hashicorp/raft-wal has written.

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// openConsulWAL opens the log below dir as Consul does, with segments of a few entries.
func openConsulWAL(dir string) (_ store, err error) {
	dir = filepath.Join(dir, "wal")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	w := &walStore{}
	w.WAL, err = wal.Open(dir, wal.WithMetaStore(&w.meta), wal.WithSegmentSize(1024))
	return w, err
}

// consulServer starts a server, writes 40 commands, and stops the server. It takes a snapshot after
// the first 10 commands. It returns the server's directory and the commands.
func consulServer(t *testing.T) (dir string, commands []string) {
	svc := newService(t, 1, openConsulWAL)
	svc.start(t)
	for i := range 40 {
		commands = append(commands, fmt.Sprintf("command %d.", i))
		svc.write(t, commands[i])
		if i == 9 {
			check(t, svc.nodes[0].raft.Snapshot().Error())
		}
	}
	svc.stop(t)
	return svc.nodes[0].dir, commands
}

// raftctl runs a command, and returns all that it has printed.
func raftctl(t *testing.T, args ...string) (exit int, text string) {
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	check(t, err)
	defer func(stdout, stderr *os.File) { os.Stdout, os.Stderr = stdout, stderr }(os.Stdout, os.Stderr)
	os.Stdout, os.Stderr = out, out
	exit = raftadmin.Main(args)
	b, err := os.ReadFile(out.Name())
	check(t, err, out.Close())
	return exit, string(b)
}

// raftnode refuses to open a directory that hashicorp/raft-wal has written, and its error
// recommends raftwal.Move. After the move, raftnode opens the directory and finds every write.
func TestHashicorpWALIsTakenOver(t *testing.T) {
	dir, commands := consulServer(t)
	config, fsm := raftnode.Config{Dir: dir, ID: "n0", Logger: slog.New(slog.DiscardHandler)}, new(listFSM)
	if _, err := raftnode.Open(config, fsm); err == nil || !strings.Contains(err.Error(), "raftwal.Move") {
		t.Fatalf("Open returns %v", err)
	}
	old, err := openConsulWAL(dir)
	check(t, err)
	moved, err := raftwal.Move(filepath.Join(dir, "log"), old)
	check(t, err)
	check(t, moved.Close(), old.Close())
	node, err := raftnode.Open(config, fsm)
	check(t, err)
	waitFor(t, "the FSM has all commands", func() bool { return slices.Equal(fsm.list(), commands) })
	check(t, node.Shutdown(t.Context()))
}

func TestHashicorpWALIsInspected(t *testing.T) {
	intact, _ := consulServer(t)
	// inSegment returns a function that finds the segment file containing the given text, and
	// replaces the file's contents with the result of the callback. If the callback returns nil,
	// the file is deleted.
	inSegment := func(text string, change func(b []byte, at int) []byte) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			names, _ := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
			for _, name := range names {
				b, err := os.ReadFile(name)
				check(t, err)
				if at := bytes.Index(b, []byte(text)); at >= 0 {
					check(t, os.Remove(name))
					if b = change(b, at); b != nil {
						check(t, os.WriteFile(name, b, 0o600))
					}
					return
				}
			}
			t.Fatalf("no segment has %q", text)
		}
	}
	flip := func(b []byte, at int) []byte { b[at] ^= 1; return b }
	inStore := func(do func(store) error) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			s, err := openConsulWAL(dir)
			check(t, err)
			check(t, do(s), s.Close())
		}
	}
	// threeMore returns a function that appends the entries 43 to 45 in a new last segment, and
	// then runs the given callback.
	threeMore := func(then func(*testing.T, string)) func(*testing.T, string) {
		return func(t *testing.T, dir string) {
			inStore(func(s store) error {
				add := func(index uint64, data string) error {
					return s.StoreLog(&raft.Log{Index: index, Term: 2, Data: []byte(data), AppendedAt: time.Now()})
				}
				return errors.Join(add(43, "replaced"), s.DeleteRange(43, 43), add(43, "first"), add(44, "second"), add(45, "third"))
			})(t, dir)
			then(t, dir)
		}
	}
	nothing := func(*testing.T, string) {}
	for _, tt := range []struct {
		name   string
		change func(*testing.T, string)
		exit   int
		want   string
	}{
		{"intact", nothing, 0, "42\tterm 2\tLogCommand\t11 bytes\t\"command 39.\""},
		{"a replaced suffix", threeMore(nothing), 0, "43\tterm 2\tLogCommand\t5 bytes\t\"first\""},
		{"a torn write", threeMore(inSegment("third", flip)), 0, " to 44, of terms"},
		{"a byte in the last segment", threeMore(inSegment("second", flip)), 1, "damaged after entry 43"},
		{"a byte in a sealed segment", inSegment("command 20.", flip), 1, "damaged"},
		{"half a sealed segment", inSegment("command 20.", func(b []byte, at int) []byte { return b[:at] }), 1, "cut off before entry 23"},
		{"no sealed segment", inSegment("command 20.", func([]byte, int) []byte { return nil }), 1, "can't be read"},
		{"no last segment", threeMore(inSegment("third", func([]byte, int) []byte { return nil })), 2, "not checked"},
		{"no list of segments", func(t *testing.T, dir string) { check(t, os.Remove(filepath.Join(dir, "wal", "wal-meta.db"))) }, 1, "wal-meta.db"},
		{"half the list of segments", func(t *testing.T, dir string) {
			check(t, os.Truncate(filepath.Join(dir, "wal", "wal-meta.db"), int64(2*os.Getpagesize())))
		}, 1, "wal-meta.db"},
		{"in use", func(t *testing.T, dir string) {
			s, err := openConsulWAL(dir)
			check(t, err)
			t.Cleanup(func() { check(t, s.Close()) })
		}, 2, "stop it first"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			data := t.TempDir()
			check(t, os.CopyFS(filepath.Join(data, "raft"), os.DirFS(intact)))
			tt.change(t, filepath.Join(data, "raft"))
			if exit, text := raftctl(t, "inspect", "-log", data); exit != tt.exit || !strings.Contains(text, tt.want) {
				t.Errorf("exit status %d, want %d and %q:\n%s", exit, tt.exit, tt.want, text)
			}
		})
	}
}

// The command "raftctl recover" compares a raft-wal log with the logs of the other servers. If the
// raft-wal log is the most complete, the command refuses to recover and recommends raftwal.Move.
func TestHashicorpWALIsNotRecovered(t *testing.T) {
	svc := newService(t, 3, openConsulWAL)
	svc.start(t)
	svc.stop(t)
	if exit, text := raftctl(t, "recover", "-yes", "-id", "n0", svc.nodes[0].dir); exit != 2 || !strings.Contains(text, "n0 has the most complete log") || !strings.Contains(text, "raftwal.Move") {
		t.Errorf("exit status %d:\n%s", exit, text)
	}
}
