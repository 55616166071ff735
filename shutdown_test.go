package raft_test

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/testing/rafttest"
)

// deafTransport takes a minute to fail each AppendEntries, even after Close.
type deafTransport struct{ raft.Transport }

func (deafTransport) AppendEntries(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest, *raft.AppendEntriesResponse) error {
	time.Sleep(time.Minute)
	return raft.ErrTransportShutdown
}

// leisurelyStore takes a tenth of a second for each write.
type leisurelyStore struct{ raft.LogStore }

func (s leisurelyStore) StoreLogs(entries []*raft.Log) error {
	time.Sleep(100 * time.Millisecond)
	return s.LogStore.StoreLogs(entries)
}

func TestShutdownBlamesNoWriteForASlowRequest(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		defer time.Sleep(time.Hour)
		conf, store, snaps := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
		_, trans := raft.NewInmemTransport("a")
		members := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b", Suffrage: raft.Nonvoter}}}
		if err := raft.BootstrapCluster(conf, store, store, snaps, trans, members); err != nil {
			t.Fatal(err)
		}
		r, err := raft.NewRaft(conf, new(rafttest.MockFSM), leisurelyStore{store}, store, snaps, deafTransport{trans})
		if err != nil {
			t.Fatal(err)
		}
		<-r.LeaderCh()
		time.Sleep(time.Second)
		r.Apply(nil, 0)
		time.Sleep(10 * time.Millisecond)
		began := time.Now()
		if err := r.Shutdown().Error(); err != nil || time.Since(began) < time.Second {
			t.Errorf("Shutdown returns %v after %v", err, time.Since(began))
		}
	})
}
