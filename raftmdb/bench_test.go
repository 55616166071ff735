//go:build cgo

package raftmdb

import (
	"testing"

	"github.com/hashicorp/raft/internal/testkit/storetest"
)

func BenchmarkStoreLogs(b *testing.B) {
	storetest.BenchStoreLogs(b, func(b *testing.B, sync bool) storetest.Store {
		s, err := open(b.TempDir(), 0, sync)
		must(b, err)
		b.Cleanup(func() { s.Close() })
		return s
	})
}

func BenchmarkGetLog(b *testing.B)      { storetest.BenchGetLog(b, openAny) }
func BenchmarkReadLogs(b *testing.B)    { storetest.BenchReadLogs(b, openAny) }
func BenchmarkDeleteRange(b *testing.B) { storetest.BenchDeleteRange(b, openAny) }
