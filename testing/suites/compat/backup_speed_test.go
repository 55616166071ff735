package compat

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	snapshot "github.com/hashicorp/raft-snapshot"
	"github.com/hashicorp/raft/raftnode"
)

var stateMiB = flag.Int("state-mib", 8, "the size of the state in BenchmarkBackup")

// BenchmarkBackup times whole backups and restores of one server, with this library and with
// raft-snapshot. The time of a backup includes taking the snapshot and writing the archive to a
// file. The FSM only copies bytes, so a real FSM would add its own time to the results of both
// libraries.
func BenchmarkBackup(b *testing.B) {
	fsm, dir := &blobFSM{state: records(*stateMiB << 20)}, b.TempDir()
	node, err := raftnode.Open(raftnode.Config{Dir: filepath.Join(dir, "node"), Logger: slog.New(slog.DiscardHandler)}, fsm)
	if err != nil {
		b.Fatal(err)
	}
	defer node.Shutdown(b.Context())
	run := func(name, archive string, flags int, call func(*os.File) error) {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(int64(len(fsm.state)))
			for b.Loop() {
				// So that the next snapshot is a new one.
				_, _, err := node.Propose(b.Context(), nil)
				f, openErr := os.OpenFile(filepath.Join(dir, archive), flags, 0o600)
				if err := errors.Join(err, openErr); err != nil {
					b.Fatal(err)
				}
				fsm.restored.Store(0)
				err = call(f)
				size, seekErr := f.Seek(0, io.SeekEnd)
				if err := errors.Join(err, seekErr, f.Close()); err != nil {
					b.Fatal(err)
				}
				if got := fsm.restored.Load(); flags == os.O_RDONLY && got != int64(len(fsm.state)) {
					b.Fatalf("the FSM has restored %d of %d bytes", got, len(fsm.state))
				}
				b.ReportMetric(float64(size)/(1<<20), "archive-MiB")
			}
		})
	}
	const create = os.O_WRONLY | os.O_CREATE | os.O_TRUNC
	quiet := hclog.NewNullLogger()
	run("Backup", "ours", create, func(f *os.File) error { return node.Backup(b.Context(), f) })
	run("snapshot.Write", "theirs", create, func(f *os.File) error { return snapshot.Write(quiet, node.Raft, nil, f) })
	run("RestoreBackup", "ours", os.O_RDONLY, func(f *os.File) error { return node.RestoreBackup(b.Context(), f) })
	run("snapshot.Restore", "theirs", os.O_RDONLY, func(f *os.File) error { return snapshot.Restore(quiet, f, node.Raft) })
}

// records returns lines of JSON as a service might store them: fixed names, common words, numbers,
// times and random IDs.
func records(size int) []byte {
	random := rand.New(rand.NewPCG(1, 2))
	words := make([]string, 4096)
	for i := range words {
		for range 2 + random.IntN(3) {
			words[i] += string([]byte{"bdfghklmnprstvw"[random.IntN(15)], "aeiou"[random.IntN(5)]})
		}
	}
	common := rand.NewZipf(random, 1.1, 2, uint64(len(words)-1))
	word := func() string { return words[common.Uint64()] }
	state := make([]byte, 0, size+1024)
	for i := 0; len(state) < size; i++ {
		state = fmt.Appendf(state, `{"key":"tenants/%s/orders/%09d","id":"%016x%016x","version":%d,"updated":%q,"owner":"%s.%s@%s.example",`+
			`"status":%q,"cents":%d,"note":"%s %s %s %s %s %s"}`+"\n", words[i/1000%len(words)], i, random.Uint64(), random.Uint64(), common.Uint64(),
			time.Unix(1.7e9+random.Int64N(3e7), 0).UTC().Format(time.RFC3339), word(), word(), word(),
			[]string{"open", "paid", "shipped", "returned"}[random.IntN(4)], random.IntN(100000), word(), word(), word(), word(), word(), word())
	}
	return state[:size]
}

// blobFSM always has the same state, and counts the bytes that it is given to restore.
type blobFSM struct {
	state    []byte
	restored atomic.Int64
}

func (f *blobFSM) Apply(*raft.Log) any                 { return nil }
func (f *blobFSM) Snapshot() (raft.FSMSnapshot, error) { return f, nil }
func (f *blobFSM) Release()                            {}

func (f *blobFSM) Persist(sink raft.SnapshotSink) error {
	if _, err := io.Copy(sink, bytes.NewReader(f.state)); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (f *blobFSM) Restore(r io.ReadCloser) error {
	n, err := io.Copy(io.Discard, r)
	f.restored.Store(n)
	return errors.Join(err, r.Close())
}
