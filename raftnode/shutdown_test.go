package raftnode

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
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
	synctest.Test(t, func(t *testing.T) {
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

// withForwarder runs a test on three servers. leader is about to stop, successor will take over, and
// forwarder is the third.
func withForwarder(t *testing.T, test func(t *testing.T, network *simnet.Network, leader, successor, forwarder *Node)) {
	synctest.Test(t, func(t *testing.T) {
		network, ids := simnet.New(), []string{"a", "b", "c"}
		var nodes []*Node
		for _, id := range ids {
			node, err := Open(Config{
				ID: id, Join: ids, Transport: raft.NewNetworkTransport(network.Listen(id), 1, time.Minute, io.Discard),
				Store: Store{Log: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}, Logger: slog.New(slog.DiscardHandler),
			}, noise(100))
			check(t, err)
			defer node.Shutdown(t.Context())
			nodes = append(nodes, node)
		}
		time.Sleep(10 * time.Second)
		i := slices.IndexFunc(nodes, func(n *Node) bool { return n.State() == raft.Leader })
		test(t, network, nodes[i], nodes[(i+1)%3], nodes[(i+2)%3])
	})
}

func (n *Node) name() string { return string(n.Status().ID) }

func TestLeaderAnswersAForwardedWriteBeforeItStops(t *testing.T) {
	withForwarder(t, func(t *testing.T, network *simnet.Network, leader, successor, forwarder *Node) {
		network.SetRate(forwarder.name(), leader.name(), 1<<20)
		written := make(chan error, 1)
		go func() {
			_, _, err := forwarder.Propose(t.Context(), make([]byte, 500<<10))
			written <- err
		}()
		time.Sleep(100 * time.Millisecond) // the command is on its way
		check(t, leader.HaveLeadershipTransferred(t.Context(), successor.Status().ID))
		check(t, leader.Shutdown(t.Context()))
		check(t, <-written)
	})
}

// A server that has not heard of the new leader may send the old one a command at any moment.
func TestStopWaitsOnlyForAServerThatStillForwards(t *testing.T) {
	for _, hasForwarded := range []bool{false, true} {
		withForwarder(t, func(t *testing.T, network *simnet.Network, leader, successor, forwarder *Node) {
			if hasForwarded {
				_, _, err := forwarder.Propose(t.Context(), nil)
				check(t, err)
			}
			term := leader.CurrentTerm()
			time.AfterFunc(300*time.Millisecond, network.Cut(successor.name(), forwarder.name()))
			check(t, leader.HaveLeadershipTransferred(t.Context(), successor.Status().ID))
			check(t, leader.Shutdown(t.Context()))
			if hasHeard := forwarder.CurrentTerm() > term; hasHeard != hasForwarded {
				t.Errorf("the server has forwarded: %t, but has heard of the new term at the stop: %t", hasForwarded, hasHeard)
			}
		})
	}
}

// slowFSM takes a while for each command, and counts them.
type slowFSM struct {
	raft.MockFSM
	applied atomic.Int64
}

func (f *slowFSM) Apply(*raft.Log) any {
	time.Sleep(10 * time.Millisecond)
	f.applied.Add(1)
	return nil
}

func TestShutdownAnswersAcceptedCalls(t *testing.T) {
	for name, write := range map[string]func(*Node) error{
		"Propose": func(n *Node) error { _, _, err := n.Propose(context.Background(), nil); return err },
		"Apply":   func(n *Node) error { return n.Apply(nil, 0).Error() },
	} {
		synctest.Test(t, func(t *testing.T) {
			_, trans := raft.NewInmemTransport("a")
			dir := t.TempDir()
			node, err := Open(Config{Dir: dir, Transport: trans, Logger: slog.New(slog.DiscardHandler)}, new(slowFSM))
			check(t, err)
			_, err = node.ReadIndex(t.Context())
			check(t, err)
			var callers sync.WaitGroup
			var succeeded atomic.Int64
			for range 16 {
				callers.Go(func() {
					for write(node) == nil {
						succeeded.Add(1)
					}
				})
			}
			time.Sleep(time.Second)
			check(t, node.Shutdown(t.Context()))
			callers.Wait()

			restarted := new(slowFSM)
			_, trans = raft.NewInmemTransport("a")
			node, err = Open(Config{Dir: dir, Transport: trans, Logger: slog.New(slog.DiscardHandler)}, restarted)
			check(t, err)
			_, err = node.ReadIndex(t.Context())
			check(t, errors.Join(err, node.Shutdown(t.Context())))
			if restarted.applied.Load() != succeeded.Load() {
				t.Errorf("%s: %d calls have succeeded, and %d have had an effect", name, succeeded.Load(), restarted.applied.Load())
			}
		})
	}
}
