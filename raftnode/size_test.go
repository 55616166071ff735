package raftnode_test

import (
	"io"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/raftnode"
)

// bulk is an FSM that keeps nothing, and whose snapshots have 8 MiB.
type bulk struct{ snapshots atomic.Int64 }

func (b *bulk) Apply(*raft.Log) any                 { return nil }
func (b *bulk) Restore(r io.ReadCloser) error       { return r.Close() }
func (b *bulk) Snapshot() (raft.FSMSnapshot, error) { return b, nil }
func (b *bulk) Release()                            {}

func (b *bulk) Persist(sink raft.SnapshotSink) error {
	b.snapshots.Add(1)
	_, err := sink.Write(make([]byte, 8<<20))
	return err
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
			race.Synctest(t, func(t *testing.T) {
				config, fsm := tt.config, new(bulk)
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
				if got := fsm.snapshots.Load() - 1; got != tt.want {
					t.Errorf("the commands have caused %d snapshots, want %d", got, tt.want)
				}
			})
		})
	}
}
