package raftnode

import (
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/raftwal"
)

// hangingLog is a log whose writes and Close take turns, as those of raftwal do. It waits on a
// channel, because virtual time stands still while a goroutine waits for a mutex.
type hangingLog struct {
	raft.LogStore
	raft.StableStore
	closer io.Closer
	turn   chan struct{} // holds a value while the disk is busy
}

func (l hangingLog) inTurn(do func() error) error {
	l.turn <- struct{}{}
	defer func() { <-l.turn }()
	return do()
}

func (l hangingLog) StoreLogs(entries []*raft.Log) error {
	return l.inTurn(func() error { return l.LogStore.StoreLogs(entries) })
}

func (l hangingLog) Close() error { return l.inTurn(l.closer.Close) }

func TestShutdownThatTimesOutUnlocksAfterTheLastWrite(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		options := raftwal.Options{Dir: t.TempDir(), NoSync: true}
		store, err := raftwal.New(options)
		check(t, err)
		log := hangingLog{store, store, store, make(chan struct{}, 1)}
		_, trans := raft.NewInmemTransport("a")
		node, err := Open(Config{
			ID: "a", Transport: trans, Store: Store{Log: log, Snapshots: raft.NewInmemSnapshotStore()}, Logger: slog.New(slog.DiscardHandler),
		}, noise(100))
		check(t, err)
		_, _, err = node.Propose(t.Context(), nil)
		check(t, err)

		log.turn <- struct{}{}
		node.Apply(nil, 0)
		synctest.Wait()
		if err := node.Shutdown(t.Context()); err == nil || !strings.Contains(err.Error(), "timed out closing the stores") {
			t.Errorf("Shutdown returned %v", err)
		}
		if _, err := raftwal.New(options); !errors.Is(err, raftwal.ErrLocked) {
			t.Errorf("opening the log beside a hanging write returned %v", err)
		}

		<-log.turn
		time.Sleep(time.Minute)
		store, err = raftwal.New(options)
		check(t, err)
		check(t, store.Close())
	})
}

func TestLeaderAnswersAForwardedWriteBeforeItStops(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		network, ids, nodes := simnet.New(), []string{"a", "b", "c"}, map[string]*Node{}
		for _, id := range ids {
			node, err := Open(Config{
				ID: id, Join: ids, Transport: raft.NewNetworkTransport(network.Listen(id), 1, time.Minute, io.Discard),
				Store: Store{Log: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}, Logger: slog.New(slog.DiscardHandler),
			}, noise(100))
			check(t, err)
			defer node.Shutdown(t.Context())
			nodes[id] = node
		}
		time.Sleep(10 * time.Second)
		leader := string(nodes["a"].Status().Leader.ID)
		others := slices.DeleteFunc(ids, func(id string) bool { return id == leader })
		network.SetRate(others[0], leader, 1<<20)
		written := make(chan error, 1)
		go func() {
			_, _, err := nodes[others[0]].Propose(t.Context(), make([]byte, 500<<10))
			written <- err
		}()
		time.Sleep(100 * time.Millisecond) // the command is on its way
		check(t, nodes[leader].HaveLeadershipTransferred(t.Context(), raft.ServerID(others[1])))
		check(t, nodes[leader].Shutdown(t.Context()))
		check(t, <-written)
	})
}
