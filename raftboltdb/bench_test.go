package raftboltdb

import (
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/storetest"
)

// BenchmarkStoreLogs measures appends, and also reports the number of file writes per call of
// StoreLogs.
func BenchmarkStoreLogs(b *testing.B) {
	storetest.BenchStoreLogs(b, func(b *testing.B, sync bool) storetest.Store {
		s := open(b, Options{Path: filepath.Join(b.TempDir(), "raft.db"), NoSync: !sync})
		before := s.Stats().TxStats
		b.Cleanup(func() {
			after := s.Stats().TxStats
			b.ReportMetric(float64(after.GetWrite()-before.GetWrite())/float64(b.N), "writes/op")
		})
		return s
	})
}

func BenchmarkGetLog(b *testing.B)      { storetest.BenchGetLog(b, openUnsynced) }
func BenchmarkReadLogs(b *testing.B)    { storetest.BenchReadLogs(b, openUnsynced) }
func BenchmarkDeleteRange(b *testing.B) { storetest.BenchDeleteRange(b, openUnsynced) }

func BenchmarkEncode(b *testing.B) {
	l := storetest.BenchEntries(1<<20, 1)[0]
	var buf []byte
	b.ReportAllocs()
	for b.Loop() {
		buf = appendEntry(buf[:0], l, false)
	}
}

func BenchmarkDecode(b *testing.B) {
	buf := appendEntry(nil, storetest.BenchEntries(1<<20, 1)[0], false)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := decodeEntry(buf); err != nil {
			b.Fatal(err)
		}
	}
}
