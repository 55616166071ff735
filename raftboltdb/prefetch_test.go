package raftboltdb

import (
	"bytes"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
)

// A start requests all pages of the log in long runs, and no free page. The files are not closed,
// so they have no list of their free pages.
func TestPrefetch(t *testing.T) {
	for _, tt := range []struct {
		name    string
		count   uint64
		size    func(index uint64) int
		deleted uint64
	}{
		{"a full file", 6000, func(uint64) int { return 200 }, 0},
		{"a mostly free file", 6000, func(uint64) int { return 200 }, 5500},
		{"entries with overflow pages", 400, func(uint64) int { return 5000 }, 200},
		{"one large entry", 6000, func(i uint64) int { return map[bool]int{false: 200, true: 100_000}[i == 4321] }, 3000},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
			var logs []*raft.Log
			for i := range tt.count {
				logs = append(logs, &raft.Log{Index: i + 1, Data: make([]byte, tt.size(i+1))})
			}
			must(t, s.StoreLogs(logs), s.DeleteRange(0, tt.deleted))
			file := bytes.NewReader(fileBytes(t, s.path))
			used, newest, err := openPages(file)
			must(t, err, s.db.View(func(tx *bbolt.Tx) error {
				return used.checkTree(uint64(tx.Bucket(bucketLogs).Root()), 0, nil, nil)
			}))

			requested, requests := make([]bool, newest.end), 0
			prefetch(file, func(at, size int64) bool {
				for page := at / used.size; page < (at+size)/used.size; page++ {
					requested[page] = true
				}
				requests += int(min(size, 1))
				return true
			})
			for page := 2; page < len(requested); page++ {
				if requested[page] != used.seen[page] {
					t.Fatalf("page %d: requested %t, in use %t", page, requested[page], used.seen[page])
				}
			}
			if requests > 15 {
				t.Errorf("the pages took %d requests", requests)
			}
		})
	}
}
