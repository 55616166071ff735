//go:build cgo

package raftmdb

import (
	"bytes"
	"encoding/binary"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// A damaged key is found when the store is opened, or at the latest when its entry is read.
func TestDamagedKey(t *testing.T) {
	const base = 0x0101010101010000 // makes the keys easy to find in the file
	s := openNew(t)
	must(t, s.StoreLogs(append(entries(base+10, base+15, 1), entries(base+30, base+35, 1)...)), s.Close())
	whole, err := os.ReadFile(s.dir.data())
	must(t, err)
	for _, tt := range []struct {
		index, key uint64
		opens      bool
	}{{10, 9, false}, {35, 36, false}, {12, 13, false}, {15, 16, true}, {30, 16, true}} {
		must(t, os.WriteFile(s.dir.data(), bytes.ReplaceAll(whole, append(uint64Bytes(base+tt.index), 0x86), append(uint64Bytes(base+tt.key), 0x86)), fileMode))
		damaged, err := open(s.base(), 0, false)
		if (err == nil) != tt.opens {
			t.Errorf("key %d as %d: opening returned %v", tt.index, tt.key, err)
		}
		errs := []error{err}
		if err == nil {
			errs = []error{damaged.GetLog(base+tt.index, new(raft.Log)), damaged.ReadLogs(base+tt.index, base+tt.index, nil)}
			for _, absent := range []uint64{1, 20, 40} {
				if err := damaged.GetLog(base+absent, new(raft.Log)); err != raft.ErrLogNotFound {
					t.Errorf("key %d as %d: reading the absent entry %d returned %v", tt.index, tt.key, absent, err)
				}
			}
			must(t, damaged.Close())
		}
		for _, err := range errs {
			if err == nil || !strings.Contains(err.Error(), remedy) {
				t.Errorf("key %d as %d: the error is %v, want a report of damage", tt.index, tt.key, err)
			}
		}
	}
}

// An earlier release leaves the newer seal stale and writes its own. The store accepts such a file,
// and its Close leaves no seal that the earlier release would check.
func TestSealsInTurn(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 5, 1)))
	s = reopen(t, s)
	must(t, s.DeleteRange(5, 5), s.write(func(tx txn) error {
		sum, err := s.sumOf(tx, s.allKeys)
		must(t, err)
		return tx.put(s.meta, keyOldSeal, binary.BigEndian.AppendUint32(uint64Bytes(tx.id()), sum))
	}))
	file, err := os.ReadFile(s.dir.data())
	must(t, err, s.Close(), os.WriteFile(s.dir.data(), file, fileMode))
	s = reopen(t, openIn(t, s.base()))
	must(t, s.read(func(tx txn) error {
		if _, err := tx.get(s.meta, keyOldSeal); err != errNotFound {
			t.Errorf("reading the old seal after Close returned %v, want it missing", err)
		}
		return nil
	}))
}
