package raftstate

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
)

var (
	rows   = flag.Int64("rows", 20_000, "the number of rows in TestSnapshotPause; ten million make 1 GB")
	timers = flag.Int64("timers", 5_000, "the number of timers in TestManyTimers")
)

type (
	table struct{ Rows Map[string, row] }
	row   struct {
		Owner string
		Token uint64
		TTL   int64
	}

	put struct {
		Key, Owner string
		TTL        int64
	}
	fill    struct{ From, To int64 }
	setMany struct{ From, To int64 }
	drop    struct{ Key string }
)

var tableMachine = New[table]("table", Commands{"put": put{}, "fill": fill{}, "set-many": setMany{}, "drop": drop{}})

func rowKey(i int64) string { return "key-" + strconv.FormatInt(1e8+i, 10) }

func newRow(i int64) row { return row{strings.Repeat("o", 50), uint64(i), 3000} }

func (c put) Apply(s *table, tx *Tx) (uint64, error) {
	s.Rows.Set(c.Key, row{c.Owner, tx.Index, c.TTL})
	return tx.Index, nil
}

func (c fill) Apply(s *table, _ *Tx) (bool, error) {
	for i := c.From; i < c.To; i++ {
		s.Rows.Set(rowKey(i), newRow(i))
	}
	return true, nil
}

func (c setMany) Apply(_ *table, tx *Tx) (bool, error) {
	for i := c.From; i < c.To; i++ {
		tx.After(rowKey(i), time.Hour, drop{rowKey(i)})
	}
	return true, nil
}

func (c drop) Apply(s *table, _ *Tx) (bool, error) { s.Rows.Delete(c.Key); return true, nil }

// inChunks calls f for consecutive ranges that cover 0 to n.
func inChunks(n int64, f func(from, to int64)) {
	const size = 10_000
	for from := int64(0); from < n; from += size {
		f(from, min(from+size, n))
	}
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// Snapshot and Digest only keep the roots, whatever the size of the state. The encoding comes
// later, in small pieces, and does not see later commands.
func TestSnapshotPause(t *testing.T) {
	f, before := emptyFSM(tableMachine), liveHeap()
	inChunks(*rows, func(from, to int64) { f.call(fill{from, to}) })
	heap := liveHeap() - before
	logTime := func(what string, f func()) { began := time.Now(); f(); t.Logf("%s: %v", what, time.Since(began)) }

	var snapshot raft.FSMSnapshot
	var sum func(context.Context) ([]byte, error)
	pause := func() { snapshot, _ = f.Snapshot(); _, sum = f.Digest() }
	if allocations := testing.AllocsPerRun(10, pause); allocations > 6 {
		t.Errorf("a snapshot and a digest make %v allocations while writes wait", allocations)
	}
	logTime("pause", pause)
	f.call(drop{rowKey(0)})

	file, err := os.Create(filepath.Join(t.TempDir(), "snapshot"))
	must(t, err)
	defer file.Close()
	var digest []byte
	logTime("digest", func() { digest, _ = sum(t.Context()) })
	if used := allocatedBy(func() { logTime("persist", func() { must(t, snapshot.(raft.SnapshotFunc)(file)) }) }); used > 1<<20 {
		t.Errorf("persisting has allocated %d bytes", used)
	}
	size, err := file.Seek(0, io.SeekCurrent)
	must(t, err)
	t.Logf("%d rows take %d MB of heap, and %d MB in a snapshot", *rows, heap/1e6, size/1e6)

	f = emptyFSM(tableMachine)
	logTime("restore", func() { must(t, f.Restore(io.NopCloser(io.NewSectionReader(file, 0, size)))) })
	same(t, int64(f.published.Load().State.Rows.Len()), *rows)
	same(t, f.digest(), fmt.Sprintf("%x", digest))
}

// Timers take little memory, and each fires with one entry.
func TestManyTimers(t *testing.T) {
	need.Slow(t)
	runCluster(t, tableMachine, 1, func(t *testing.T, c *cluster[table]) {
		inChunks(*timers, func(from, to int64) { mustCall(c, 0, fill{from, to}) })
		before := liveHeap()
		inChunks(*timers, func(from, to int64) { mustCall(c, 0, setMany{from, to}) })
		size, last, began := (liveHeap()-before) / *timers, c.at(0).Node.LastIndex(), cpuTime()
		time.Sleep(time.Hour + time.Second)
		t.Logf("each of %d timers takes %d bytes, and %v of CPU to fire", *timers, size, (cpuTime()-began)/time.Duration(*timers))
		same(t, c.read(0).Rows.Len(), 0)
		same(t, c.at(0).Node.LastIndex()-last, uint64(*timers))
		if size > 300 {
			t.Errorf("a timer takes %d bytes", size)
		}
	})
}

// A handWritten is the state machine that a service would write for the command put, at its
// cheapest: it has no snapshots, and a retry could apply a command twice.
type handWritten struct {
	mu   sync.Mutex
	rows map[string]row
}

func (h *handWritten) Apply(l *raft.Log) any {
	var c put
	if err := json.Unmarshal(l.Data, &c); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.rows[c.Key] = row{c.Owner, l.Index, c.TTL}
	return l.Index
}

func (*handWritten) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.ErrUnsupported }
func (*handWritten) Restore(io.ReadCloser) error         { return errors.ErrUnsupported }

// threeServers configures a cluster with TCP and raftwal, which takes no snapshots or digests.
func threeServers(b *testing.B) (configs [3]raftnode.Config) {
	join := make([]string, len(configs))
	for i := range configs {
		transport, err := raft.NewTCPTransportWithLogger("127.0.0.1:0", nil, 3, 10*time.Second, hclog.NewNullLogger())
		must(b, err)
		conf := raft.DefaultConfig()
		conf.SnapshotThreshold, conf.CompareInterval = 1<<40, -1
		join[i] = string(transport.LocalAddr())
		configs[i] = raftnode.Config{Dir: b.TempDir(), Join: join, Transport: transport, Raft: conf, Logger: discard}
	}
	return configs
}

func startHandWritten(b *testing.B, rows int64) (write func(server int64, c put) error) {
	var nodes []*raftnode.Node
	for _, config := range threeServers(b) {
		h := &handWritten{rows: map[string]row{}}
		for i := range rows {
			h.rows[rowKey(i)] = newRow(i)
		}
		node, err := raftnode.Open(config, h)
		must(b, err)
		b.Cleanup(func() { _ = node.Shutdown(context.Background()) })
		nodes = append(nodes, node)
	}
	return func(server int64, c put) error {
		data, err := json.Marshal(c)
		if err == nil {
			_, _, err = nodes[server].Propose(context.Background(), data)
		}
		return err
	}
}

func startReplicas(b *testing.B, rows int64, watchers int) (write func(server int64, c put) error) {
	var replicas []*Replica[table]
	for _, config := range threeServers(b) {
		r, err := tableMachine.Open(config)
		must(b, err)
		b.Cleanup(func() { _ = r.Node.Shutdown(context.Background()) })
		replicas = append(replicas, r)
	}
	inChunks(rows, func(from, to int64) {
		_, err := Call(b.Context(), replicas[0], fill{from, to})
		must(b, err)
	})
	for range watchers {
		go replicas[0].Wait(b.Context(), func(s table) bool { r, _ := s.Rows.Get(rowKey(1)); return r.TTL == 1 })
	}
	return func(server int64, c put) error {
		_, err := Call(context.Background(), replicas[server], c)
		return err
	}
}

// BenchmarkWrite reports the CPU time that three servers together spend on a write.
func BenchmarkWrite(b *testing.B) {
	for _, rows := range []int64{1e4, 1e6} {
		b.Run(fmt.Sprintf("rows=%d/hand-written", rows), func(b *testing.B) { measureWrites(b, rows, 64, 0, startHandWritten(b, rows)) })
		b.Run(fmt.Sprintf("rows=%d/raftstate", rows), func(b *testing.B) { measureWrites(b, rows, 64, 0, startReplicas(b, rows, 0)) })
	}
}

// BenchmarkWatchers is like BenchmarkWrite, for one client that pauses for 5 ms after each write.
func BenchmarkWatchers(b *testing.B) {
	for _, watchers := range []int{0, 5000} {
		b.Run(fmt.Sprint(watchers), func(b *testing.B) { measureWrites(b, 100, 1, 5*time.Millisecond, startReplicas(b, 100, watchers)) })
	}
}

func measureWrites(b *testing.B, rows int64, clients int, pause time.Duration, write func(server int64, c put) error) {
	for server := range int64(3) {
		must(b, write(server, put{Key: rowKey(0)}))
	}
	runtime.GC()
	b.ReportAllocs()
	b.ResetTimer()
	began := cpuTime()
	var count atomic.Int64
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for i := count.Add(1); i <= int64(b.N); i = count.Add(1) {
				if err := write(i%3, put{rowKey(i * 7919 % rows), "owner-17", 3000}); err != nil {
					b.Error(err)
				}
				time.Sleep(pause)
			}
		})
	}
	running.Wait()
	b.StopTimer()
	b.ReportMetric(float64(cpuTime()-began)/float64(time.Microsecond)/float64(b.N), "cpu-µs/op")
}
