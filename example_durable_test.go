package raft_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// table is a replicated map in a database. Commands are "key=value".
type table struct{ db *bbolt.DB }

var (
	rows     = []byte("rows")
	position = []byte("position")
)

// openTable opens or creates the table in a directory. The table's state survives a crash.
func openTable(dir string) (*table, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	// A large initial memory map lets bbolt accept writes while a snapshot is being read.
	// On a 64-bit platform, make the map larger than the table will ever be.
	db, err := bbolt.Open(filepath.Join(dir, "table.db"), 0o600, &bbolt.Options{Timeout: time.Second, InitialMmapSize: 128 << 20})
	if err != nil {
		return nil, err
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		_, err := tx.CreateBucketIfNotExists(rows)
		_, err2 := tx.CreateBucketIfNotExists(position)
		return errors.Join(err, err2)
	})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &table{db}, nil
}

func (t *table) Close() error { return t.db.Close() }

func (t *table) Get(key string) (value string) {
	_ = t.db.View(func(tx *bbolt.Tx) error {
		value = string(tx.Bucket(rows).Get([]byte(key)))
		return nil
	})
	return value
}

// Apply is never called for a [raft.BatchingFSM].
func (t *table) Apply(e *raft.Log) any { return t.ApplyBatch([]*raft.Log{e})[0] }

// ApplyBatch writes the rows and the last entry's position in one transaction. The entries share
// its syncs, and a crash leaves all of it or nothing.
//
// A command that the database can never take gets an ordinary response, which is the same on all
// servers. Only a failure of the database halts this server, because skipping the entry would make
// its table differ from the others for ever.
func (t *table) ApplyBatch(entries []*raft.Log) []any {
	responses, last := make([]any, len(entries)), entries[len(entries)-1]
	err := t.db.Update(func(tx *bbolt.Tx) error {
		for i, e := range entries {
			if e.Type != raft.LogCommand {
				continue
			}
			if key, value, refusal := parseRow(e.Data); refusal != nil {
				responses[i] = refusal
			} else if err := tx.Bucket(rows).Put(key, value); err != nil {
				return err
			}
		}
		return setPosition(tx, last.Index, last.Term)
	})
	if err != nil {
		responses[0] = raft.Halt(err)
	}
	return responses
}

func parseRow(command []byte) (key, value []byte, err error) {
	key, value, ok := bytes.Cut(command, []byte("="))
	switch {
	case !ok || len(key) == 0:
		err = errors.New("want key=value")
	case len(key) > bbolt.MaxKeySize:
		err = bolterrors.ErrKeyTooLarge
	case len(value) > bbolt.MaxValueSize:
		err = bolterrors.ErrValueTooLarge
	}
	return key, value, err
}

func setPosition(tx *bbolt.Tx, index, term uint64) error {
	return tx.Bucket(position).Put(position, binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, index), term))
}

// LastDurable returns the position of the last stored entry. This method makes the table a
// [raft.DurableFSM].
func (t *table) LastDurable() (index, term uint64, err error) {
	err = t.db.View(func(tx *bbolt.Tx) error {
		if b := tx.Bucket(position).Get(position); b != nil {
			index, term = binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])
		}
		return nil
	})
	return index, term, err
}

// Snapshot begins a read transaction, which sees the table as it is now.
func (t *table) Snapshot() (raft.FSMSnapshot, error) {
	tx, err := t.db.Begin(false)
	return tableSnapshot{tx}, err
}

type tableSnapshot struct{ *bbolt.Tx }

// Persist writes the number of rows, and the rows.
func (s tableSnapshot) Persist(sink raft.SnapshotSink) error {
	return raft.SnapshotFunc(func(w io.Writer) error {
		out := json.NewEncoder(w)
		if err := out.Encode(s.Bucket(rows).Stats().KeyN); err != nil {
			return err
		}
		return s.Bucket(rows).ForEach(func(key, value []byte) error { return out.Encode([][]byte{key, value}) })
	}).Persist(sink)
}

// Rolling back a read-only transaction loses no data, so the error is ignored.
func (s tableSnapshot) Release() { _ = s.Rollback() }

// Digest begins a read transaction too, and hashes its rows later. This method makes the table a
// [raft.ComparableFSM]. It leaves out the position, which is no part of the state.
func (t *table) Digest() (string, func(context.Context) ([]byte, error)) {
	tx, err := t.db.Begin(false)
	return "rows-1", func(ctx context.Context) ([]byte, error) {
		if err != nil {
			return nil, err
		}
		defer tableSnapshot{tx}.Release()
		hash := sha256.New()
		err := tx.Bucket(rows).ForEach(func(key, value []byte) error {
			fmt.Fprintf(hash, "%d %d %s%s", len(key), len(value), key, value)
			return ctx.Err()
		})
		return hash.Sum(nil), err
	}
}

// RestoreAt replaces the table in one transaction.
func (t *table) RestoreAt(snapshot io.ReadCloser, index, term uint64) error {
	defer snapshot.Close()
	in := json.NewDecoder(snapshot)
	return t.db.Update(func(tx *bbolt.Tx) error {
		if err := tx.DeleteBucket(rows); err != nil {
			return err
		}
		bucket, err := tx.CreateBucket(rows)
		var left int
		if err == nil {
			err = in.Decode(&left)
		}
		for ; err == nil && left > 0; left-- {
			var row [2][]byte
			if err = in.Decode(&row); err == nil {
				err = bucket.Put(row[0], row[1])
			}
		}
		return errors.Join(err, setPosition(tx, index, term))
	})
}

// Restore is never called for a DurableFSM.
func (t *table) Restore(snapshot io.ReadCloser) error { return t.RestoreAt(snapshot, 0, 0) }

// This example keeps the state machine in a database. After a restart the state is not rebuilt:
// Raft continues with the entry after the last one that the database has.
func ExampleDurableFSM() {
	dir, err := os.MkdirTemp("", "raft-example")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	state, err := openTable(filepath.Join(dir, "state"))
	if err != nil {
		log.Fatal(err)
	}
	r, _, err := start(dir, "127.0.0.1:0", "server-1", state)
	if err != nil {
		log.Fatal(err)
	}
	<-r.LeaderCh()
	if err := r.Apply([]byte("color=green"), 5*time.Second).Error(); err != nil {
		log.Fatal(err)
	}
	if err := errors.Join(r.Shutdown().Error(), state.Close()); err != nil {
		log.Fatal(err)
	}

	// At the next start NewRaft would get this reopened table, and call its LastDurable.
	state, err = openTable(filepath.Join(dir, "state"))
	if err != nil {
		log.Fatal(err)
	}
	defer state.Close()
	index, term, err := state.LastDurable()
	fmt.Println("color:", state.Get("color"))
	fmt.Println("next entry:", index+1, "after one of term", term, err)
	// Output:
	// color: green
	// next entry: 4 after one of term 2 <nil>
}

// The example's table fulfils the contract of DurableFSM.
func TestDurableExample(t *testing.T) {
	open := func(dir string) (*table, error) {
		state, err := openTable(dir)
		if err == nil {
			// The check kills only the process, not the machine, so fsync is unnecessary.
			state.db.NoSync = true
		}
		return state, err
	}
	rafttest.CheckFSM(t, func() raft.FSM {
		state, err := open(t.TempDir())
		if err != nil {
			t.Error(err)
		}
		return state
	}, func(rng *rand.Rand) []byte {
		return fmt.Appendf(nil, "key %d=%d", rng.IntN(30), rng.Uint64())
	}, rafttest.FSMDirectory(func(dir string) (raft.DurableFSM, error) { return open(dir) }))
}

// A key that is too long is rejected, and the server goes on. A failed database halts the server.
func TestDurableExampleHaltsOnlyIfItsDatabaseFails(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		state, err := openTable(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		defer state.Close()
		conf, store, snapshots := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		conf.LocalID, conf.LogOutput = "server-1", t.Output()
		address, trans := raft.NewInmemTransport("")
		r, err := raft.NewRaft(conf, state, store, store, snapshots, trans)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = r.Shutdown().Error() }() // the node has halted by then
		if err := r.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: conf.LocalID, Address: address}}}).Error(); err != nil {
			t.Fatal(err)
		}
		for length, want := range map[int]any{bbolt.MaxKeySize: nil, bbolt.MaxKeySize + 1: bolterrors.ErrKeyTooLarge} {
			got, _, err := r.Propose(t.Context(), append(bytes.Repeat([]byte("k"), length), "=v"...))
			if got != want || err != nil {
				t.Fatalf("a key of %d bytes got the response %v and the error %v, want %v and none", length, got, err, want)
			}
		}
		if err := state.Close(); err != nil {
			t.Fatal(err)
		}
		if _, _, err := r.Propose(t.Context(), []byte("k=v")); !errors.Is(err, raft.ErrRaftShutdown) {
			t.Errorf("a write to the closed database returned %v", err)
		}
		<-r.Done()
		if !errors.Is(r.Err(), bolterrors.ErrDatabaseNotOpen) {
			t.Errorf("the node has stopped with %v", r.Err())
		}
	})
}

// BenchmarkDurableExample times the writes of 32 callers to one server.
func BenchmarkDurableExample(b *testing.B) {
	dir := b.TempDir()
	state, err := openTable(filepath.Join(dir, "state"))
	if err != nil {
		b.Fatal(err)
	}
	defer state.Close()
	node, err := raftnode.Open(raftnode.Config{Dir: dir, Logger: slog.New(slog.DiscardHandler)}, state)
	if err != nil {
		b.Fatal(err)
	}
	defer node.Shutdown(b.Context())
	if _, err := node.ReadIndex(b.Context()); err != nil {
		b.Fatal(err)
	}
	b.SetParallelism(max(32/runtime.GOMAXPROCS(0), 1))
	b.ResetTimer()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			if _, _, err := node.Propose(b.Context(), fmt.Appendf(nil, "key %d=%0100d", rand.IntN(100_000), 7)); err != nil {
				b.Error(err)
			}
		}
	})
}
