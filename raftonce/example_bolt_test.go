package raftonce_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"go.etcd.io/bbolt"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftonce"
)

// bucketStore adapts a bbolt bucket to raftonce.Store. It is valid only during the bucket's
// transaction.
type bucketStore struct{ *bbolt.Bucket }

func (b bucketStore) Get(key []byte) ([]byte, error) { return b.Bucket.Get(key), nil }

// boltCounter is a replicated counter in bbolt, and a raft.DurableFSM. One bucket holds the total,
// and another holds the used tickets.
type boltCounter struct{ *bbolt.DB }

var rowKey, ticketsKey = []byte("row"), []byte("tickets")

// row holds the counter's total, with the index and term of the last applied entry.
type row struct {
	Total       int
	Index, Term uint64
}

func readRow(tx *bbolt.Tx) (r row, err error) {
	if data := tx.Bucket(rowKey).Get(rowKey); data != nil {
		err = json.Unmarshal(data, &r)
	}
	return r, err
}

func (r row) write(tx *bbolt.Tx) error {
	data, _ := json.Marshal(r) // numbers always encode
	return tx.Bucket(rowKey).Put(rowKey, data)
}

func openBoltCounter(dir string) (*boltCounter, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	db, err := bbolt.Open(filepath.Join(dir, "counter.db"), 0o600, nil)
	if err != nil {
		return nil, err
	}
	return &boltCounter{db}, db.Update(func(tx *bbolt.Tx) error {
		_, err := tx.CreateBucketIfNotExists(rowKey)
		_, err2 := tx.CreateBucketIfNotExists(ticketsKey)
		return errors.Join(err, err2)
	})
}

// Apply writes the total, the ticket and the entry's index and term in one transaction, so they are
// stored together or not at all.
func (c *boltCounter) Apply(entry *raft.Log) any {
	var cmd command
	if err := json.Unmarshal(entry.Data, &cmd); err != nil {
		return err // every server rejects a malformed command in the same way
	}
	var result raftonce.Result
	err := c.Update(func(tx *bbolt.Tx) error {
		r, err := readRow(tx)
		if err != nil {
			return err
		}
		tickets := bucketStore{tx.Bucket(ticketsKey)}
		result, err = raftonce.Do(tickets, cmd.Ticket, entry.Index, func() ([]byte, error) {
			if cmd.Limit > 0 {
				return nil, raftonce.SetLimit(tickets, cmd.Limit)
			}
			r.Total += cmd.Add
			return []byte(strconv.Itoa(r.Total)), nil
		})
		if err != nil {
			return err
		}
		return row{r.Total, entry.Index, entry.Term}.write(tx)
	})
	if err != nil {
		return raft.Halt(err)
	}
	return result
}

func (c *boltCounter) LastDurable() (index, term uint64, err error) {
	var r row
	err = c.View(func(tx *bbolt.Tx) error {
		r, err = readRow(tx)
		return err
	})
	return r.Index, r.Term, err
}

// Snapshot copies the state into memory. The example of raft.DurableFSM shows how to stream a large
// one.
func (c *boltCounter) Snapshot() (raft.FSMSnapshot, error) {
	var state counter
	err := c.View(func(tx *bbolt.Tx) error {
		r, err := readRow(tx)
		state.Total = r.Total
		return errors.Join(err, tx.Bucket(ticketsKey).ForEach(state.Tickets.Put))
	})
	if err != nil {
		return nil, err
	}
	return state.Snapshot()
}

func (c *boltCounter) RestoreAt(snapshot io.ReadCloser, index, term uint64) error {
	var state counter
	if err := state.Restore(snapshot); err != nil {
		return err
	}
	return c.Update(func(tx *bbolt.Tx) error {
		if err := tx.DeleteBucket(ticketsKey); err != nil {
			return err
		}
		tickets, err := tx.CreateBucket(ticketsKey)
		if err != nil {
			return err
		}
		for key, value := range state.Tickets {
			if err := tickets.Put([]byte(key), value); err != nil {
				return err
			}
		}
		return row{state.Total, index, term}.write(tx)
	})
}

// Restore is never called for a DurableFSM.
func (c *boltCounter) Restore(snapshot io.ReadCloser) error { return c.RestoreAt(snapshot, 0, 0) }

// This counter is kept in bbolt, and writes each ticket in the same transaction as the total. Used
// tickets are therefore remembered after a restart.
func Example_bbolt() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "raftonce")
	check(err)
	defer os.RemoveAll(dir)

	var ticket raftonce.Ticket
	for run := range 2 {
		fsm, err := openBoltCounter(filepath.Join(dir, "state"))
		check(err)
		node := start(filepath.Join(dir, "raft"), fsm)
		if run == 0 {
			ticket, err = raftonce.NewTicket(ctx, node)
			check(err)
		}
		add(ctx, node, ticket)
		check(errors.Join(node.Shutdown(ctx), fsm.Close()))
	}
	// Output:
	// total 5, repeated: false
	// total 5, repeated: true
}
