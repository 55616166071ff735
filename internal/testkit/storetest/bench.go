package storetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the benchmarks that raftboltdb and raftmdb share, so that their results can be
// compared.

const benchEntrySize = 256

// BenchEntries returns n entries of equal size, with indexes from first on.
func BenchEntries(first uint64, n int) []*raft.Log {
	logs := make([]*raft.Log, n)
	for i := range logs {
		logs[i] = &raft.Log{Index: first + uint64(i), Term: 7, Data: make([]byte, benchEntrySize), AppendedAt: time.Unix(1715949296, 789012345)}
	}
	return logs
}

// BenchStoreLogs measures appends of several batch sizes to a growing log, with and without fsync.
func BenchStoreLogs(b *testing.B, open func(b *testing.B, sync bool) Store) {
	for _, batch := range []int{1, 64, 1024} {
		for _, sync := range []bool{true, false} {
			b.Run(fmt.Sprintf("batch=%d/sync=%v", batch, sync), func(b *testing.B) {
				s, logs := open(b, sync), BenchEntries(1, batch)
				b.SetBytes(int64(batch * benchEntrySize))
				b.ReportAllocs()
				for b.Loop() {
					Must(b, s.StoreLogs(logs))
					for _, l := range logs {
						l.Index += uint64(batch)
					}
				}
			})
		}
	}
}

// BenchGetLog measures reads of single entries.
func BenchGetLog(b *testing.B, open Open) {
	const n = 10_000
	s := open(b)
	Must(b, s.StoreLogs(BenchEntries(1, n)))
	b.ReportAllocs()
	var l raft.Log
	var i uint64
	for b.Loop() {
		Must(b, s.GetLog(i%n+1, &l))
		i++
	}
}

// BenchReadLogs measures reads of a range of entries. The results are per entry.
func BenchReadLogs(b *testing.B, open Open) {
	const n = 10_000
	s := open(b)
	Must(b, s.StoreLogs(BenchEntries(1, n)))
	b.ReportAllocs()
	for left := b.N; left > 0; left -= n {
		Must(b, s.ReadLogs(1, uint64(min(left, n)), func(*raft.Log) bool { return true }))
	}
}

// BenchDeleteRange measures deletions of a prefix of a long log, as in a compaction.
func BenchDeleteRange(b *testing.B, open Open) {
	for _, n := range []uint64{64, 512} {
		b.Run(fmt.Sprintf("entries=%d", n), func(b *testing.B) {
			s := open(b)
			last, first := uint64(0), uint64(1)
			for b.Loop() {
				if last-first+1 < n*2 {
					b.StopTimer()
					Must(b, s.StoreLogs(BenchEntries(last+1, 20_000)))
					last += 20_000
					b.StartTimer()
				}
				Must(b, s.DeleteRange(first, first+n-1))
				first += n
			}
		})
	}
}
