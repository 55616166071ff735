package raftnode

import (
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/race"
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
