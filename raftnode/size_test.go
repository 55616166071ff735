package raftnode_test

import (
	"io"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// padded is an FSM whose snapshots have the size that the test sets.
type padded struct{ size, applyTime, begun, failed, restored atomic.Int64 }

func (p *padded) Apply(*raft.Log) any                 { time.Sleep(time.Duration(p.applyTime.Load())); return nil }
func (p *padded) Snapshot() (raft.FSMSnapshot, error) { return p, nil }
func (p *padded) Release()                            {}

func (p *padded) Restore(r io.ReadCloser) error {
	n, err := io.Copy(io.Discard, r)
	p.size.Store(n)
	p.restored.Add(1)
	return err
}

func (p *padded) Persist(sink raft.SnapshotSink) error {
	p.begun.Add(1)
	piece := make([]byte, 128<<10)
	for range p.size.Load() / int64(len(piece)) {
		time.Sleep(50 * time.Millisecond)
		if _, err := sink.Write(piece); err != nil {
			p.failed.Add(1)
			return err
		}
	}
	return nil
}

// 9,000 tiny commands are little beside a state of 8 MiB. They call for a snapshot only if the
// service has its own counts or its own log store.
func TestBytesDecideOnlyWithTheDefaults(t *testing.T) {
	counts, store := raft.DefaultConfig(), raft.NewInmemStore()
	counts.SnapshotThreshold++
	for name, tt := range map[string]struct {
		config raftnode.Config
		want   int64
	}{
		"no settings":   {raftnode.Config{}, 0},
		"DefaultConfig": {raftnode.Config{Raft: raft.DefaultConfig()}, 0},
		"another count": {raftnode.Config{Raft: counts}, 1},
		"another store": {raftnode.Config{Store: raftnode.Store{Log: store, Stable: store}}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				config, fsm := tt.config, new(padded)
				fsm.size.Store(8 << 20)
				config.Dir, config.ID, config.Logger = t.TempDir(), "a", slog.New(slog.DiscardHandler)
				_, config.Transport = raft.NewInmemTransport("a")
				node, err := raftnode.Open(config, fsm)
				must(t, err)
				defer stop(t, node)
				propose(t, node, "first")
				must(t, node.Snapshot().Error())
				var last raft.Future
				for range 9000 {
					last = node.Apply(nil, 0)
				}
				must(t, last.Error())
				time.Sleep(5 * time.Minute)
				if got := fsm.begun.Load() - 1; got != tt.want {
					t.Errorf("the commands have caused %d snapshots, want %d", got, tt.want)
				}
			})
		})
	}
}
