package sharedlog

import (
	"fmt"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftwal"
)

// BenchmarkStoreLogs compares one log that all groups share with a separate raftwal store per
// group. In each iteration, every group stores one batch.
func BenchmarkStoreLogs(b *testing.B) {
	for _, tt := range []struct{ groups, batch int }{{1, 1}, {1, 512}, {100, 1}} {
		name := fmt.Sprintf("groups=%d/batch=%d/", tt.groups, tt.batch)
		b.Run(name+"raftwal", func(b *testing.B) {
			benchmark(b, tt.groups, tt.batch, func(int) raft.LogStore {
				s, err := raftwal.Open(b.TempDir())
				must(b, err)
				b.Cleanup(func() { must(b, s.Close()) })
				return s
			})
		})
		b.Run(name+"shared", func(b *testing.B) {
			l := open(b, b.TempDir(), Options{})
			benchmark(b, tt.groups, tt.batch, func(i int) raft.LogStore { return storeOf(b, l, fmt.Sprint(i)) })
		})
	}
}

func benchmark(b *testing.B, groups, batch int, newStore func(int) raft.LogStore) {
	stores := make([]raft.LogStore, groups)
	for i := range stores {
		stores[i] = newStore(i)
		must(b, stores[i].StoreLog(&raft.Log{Index: 1}))
	}
	b.ResetTimer()
	var wg sync.WaitGroup
	for _, s := range stores {
		wg.Go(func() {
			logs := make([]*raft.Log, batch)
			for i := range logs {
				logs[i] = &raft.Log{Data: make([]byte, 128)}
			}
			for n := range b.N {
				for i, e := range logs {
					e.Index = uint64(2 + n*batch + i)
				}
				err := s.StoreLogs(logs)
				if err == nil && n%100 == 99 {
					err = s.DeleteRange(1, logs[0].Index-1)
				}
				if err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.StopTimer()
}
