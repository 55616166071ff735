package raftstate

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftwal"
)

// A replay keeps nothing of the steps that it has yielded.
func TestReplayHoldsOneState(t *testing.T) {
	const entries, size = 200, 40 << 10
	l := newWrittenLog(t)
	for i := range uint64(entries) {
		l.append(tableMachine.entryOf(put{Key: "key", Owner: fmt.Sprintf("%*d", size, i)}, envelope{Seq: i, Done: i}))
	}
	must(t, l.Close())
	before := liveHeap()
	for step, err := range tableMachine.Replay(l.dir) {
		if must(t, err); step.Index == entries {
			if grown := liveHeap() - before; grown > entries*size/4 {
				t.Errorf("the heap has grown by %d bytes", grown)
			}
		}
	}
}

// BenchmarkReplay compares Replay with the restart of a sole server on the same directory, up to its
// first read. Each entry writes one of 100,000 rows. With snapshots after eight and nine tenths of
// the entries, the restart applies only the last tenth, and Replay as many steps as it reports.
func BenchmarkReplay(b *testing.B) {
	for _, entries := range []int64{100_000, 1_000_000} {
		for _, hasSnapshots := range []bool{false, true} {
			b.Run(fmt.Sprintf("entries=%d/snapshots=%v", entries, hasSnapshots), func(b *testing.B) {
				config := raftnode.Config{Dir: b.TempDir(), ID: "a", Logger: discard, Raft: raft.DefaultConfig()}
				config.Raft.SnapshotInterval = time.Hour
				const brief = 10 * time.Millisecond // The wait for an election must not count against the restart.
				config.Raft.HeartbeatTimeout, config.Raft.ElectionTimeout, config.Raft.LeaderLeaseTimeout = brief, brief, brief
				if !hasSnapshots {
					config.Raft.SnapshotThreshold = 2 * uint64(entries)
				}
				open := func() *Replica[table] {
					_, config.Transport = raft.NewInmemTransport("a")
					r, err := tableMachine.Open(config)
					must(b, err)
					return r
				}
				r := open()
				for tenth := range int64(10) {
					if hasSnapshots && tenth >= 8 {
						must(b, r.Node.Snapshot().Error())
					}
					putRows(b, r, entries/10*tenth, entries/10*(tenth+1))
				}
				must(b, r.Node.Shutdown(b.Context()))

				var replaying, restarting time.Duration
				steps := 0
				original := os.DirFS(config.Dir)
				for b.Loop() {
					config.Dir = b.TempDir() // A restart may compact the log, so each round gets a copy.
					must(b, os.CopyFS(config.Dir, original))
					syncLog(b, config.Dir)
					runtime.GC()
					began := time.Now()
					for _, err := range tableMachine.Replay(config.Dir) {
						if steps++; err != nil {
							b.Fatal(err)
						}
					}
					replaying += time.Since(began)

					runtime.GC()
					began = time.Now()
					r := open()
					_, err := r.Read(b.Context())
					restarting += time.Since(began)
					must(b, err)
					must(b, r.Node.Shutdown(b.Context()))
				}
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(float64(steps/b.N), "steps")
				b.ReportMetric(float64(replaying.Milliseconds())/float64(b.N), "ms/replay")
				b.ReportMetric(float64(restarting.Milliseconds())/float64(b.N), "ms/restart")
			})
		}
	}
}

// syncLog brings a copied log onto the disk, which would otherwise delay the restart.
func syncLog(b *testing.B, dir string) {
	log, err := raftwal.Open(filepath.Join(dir, "log"))
	must(b, err)
	must(b, log.Close())
}

// putRows makes one call for each number in a range.
func putRows(b *testing.B, r *Replica[table], from, to int64) {
	const callers = 256
	var wg sync.WaitGroup
	for first := range int64(callers) {
		wg.Go(func() {
			for i := from + first; i < to; i += callers {
				if _, err := Call(b.Context(), r, put{rowKey(i % 100_000), "owner", 3000}); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}
