package raftwal_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/raftwal"
)

// A small batch writes zeros ahead for the next ones, unless large batches would overwrite them.
func TestZerosAreSkippedOnlyBesideLargeBatches(t *testing.T) {
	const small, large = 100, 2 * wal.GrowStep
	for name, tt := range map[string]struct {
		batches  []int
		hasZeros bool
	}{
		"small batches":          {[]int{small, small}, true},
		"after one large batch":  {[]int{large, small}, true},
		"between large batches":  {[]int{large, small, large, small, large, small}, false},
		"after the load is over": {[]int{large, large, large, small, small, small, small, small, small, small, small, small}, true},
	} {
		dir := t.TempDir()
		store, err := raftwal.New(raftwal.Options{Dir: dir})
		if err != nil {
			t.Fatal(err)
		}
		var written int64
		for i, size := range tt.batches {
			if err := store.StoreLog(&raft.Log{Index: uint64(i + 1), Term: 1, Data: make([]byte, size)}); err != nil {
				t.Fatal(err)
			}
			written += int64(size)
		}
		files, _ := filepath.Glob(filepath.Join(dir, "*"+wal.Suffix)) // the pattern is valid
		info, err := os.Stat(files[0])
		if err != nil {
			t.Fatal(err)
		}
		if hasZeros := info.Size() > written+wal.GrowStep/2; hasZeros != tt.hasZeros {
			t.Errorf("%s: the file has %d bytes for %d of commands", name, info.Size(), written)
		}
		if err := store.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
