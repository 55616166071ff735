package raftstate

import (
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// versionedBank has three versions. The command of the newest counts its runs in N.
var versionedBank = New[bank]("bank", Commands{"version": noteVersion{}}, Commands{"cancel": cancel{}}, Commands{"add": add{}, "fail": fail{}})

func TestNewStateBeginsAtTheNamedVersion(t *testing.T) {
	for version, first := range map[string]any{"0": nil, "1": cancel{}, "2": add{1}} {
		runCluster(t, versionedBank.BeginWith(first), 3, func(t *testing.T, c *cluster[bank]) {
			time.Sleep(time.Minute)
			c.kill(2) // The version was required at the founding, so a majority is enough.
			mustCall(c, 0, noteVersion{})
			same(t, c.read(1).Notes, []string{version})
		})
	}
}

// An empty cluster is upgraded. Neither that nor a new disk rules out its rollback.
func TestEmptyClusterBeginsWithItsFirstCalls(t *testing.T) {
	runCluster(t, New[bank]("bank", Commands{"version": noteVersion{}}), 3, func(t *testing.T, c *cluster[bank]) {
		c.machine = versionedBank.BeginWith(add{1})
		c.restart(0)
		_, err := Call(c.context(), c.at(0), noteVersion{})
		matches(t, err, []error{raft.ErrOldVersion, raft.ErrNoEffect})
		c.restart(1)
		c.kill(2)
		disk := raft.NewInmemStore()
		c.servers.Stores[2].Log, c.servers.Stores[2].Stable = disk, disk
		c.start(2)
		time.Sleep(time.Minute)
		same(t, c.at(0).Node.Status().RequiredVersion, uint64(0))

		var calls sync.WaitGroup
		for i := range 30 {
			calls.Go(func() { mustCall(c, i%3, noteVersion{}) })
		}
		calls.Wait()
		s := c.read(0)
		for _, version := range s.Notes {
			same(t, version, "2")
		}
		if s.N < 1 || s.N > 3 {
			t.Errorf("three servers have run the first command %d times", s.N)
		}
	})
}

// A command would keep a server that has begun alone out of any other cluster.
func TestSoleServerBeginsOnlyWithItsFirstCall(t *testing.T) {
	runCluster(t, versionedBank.BeginWith(add{1}), 1, func(t *testing.T, c *cluster[bank]) {
		time.Sleep(time.Minute)
		same(t, c.read(0).N, int64(0))
		same(t, *c.at(0).Node.Status().StateVersion, uint64(2))
		mustCall(c, 0, noteVersion{})
		same(t, c.read(0).Notes, []string{"2"})
	})
}

func TestNewStateWithoutANamedCommandTakesOnlyTheNewestVersion(t *testing.T) {
	runCluster(t, versionedBank, 3, func(t *testing.T, c *cluster[bank]) {
		_, old := Call(c.context(), c.at(0), noteVersion{})
		_, between := Call(c.context(), c.at(1), cancel{})
		_, rejected := CallOnce(c.context(), c.at(2), "key", time.Hour, fail{})
		for _, err := range []error{old, between, rejected} {
			matches(t, err, []error{raft.ErrNoEffect}, ErrRejected)
			mentions(t, err, "BeginWith", "version 2")
		}
		same(t, c.at(0).Node.Status().RequiredVersion, uint64(0))
		mustCall(c, 0, add{1})
		mustCall(c, 1, noteVersion{})
		same(t, c.read(2).Notes, []string{"2"})
	})
}

func TestRejectedFirstCommandLeavesTheStateNew(t *testing.T) {
	runCluster(t, versionedBank.BeginWith(fail{}), 3, func(t *testing.T, c *cluster[bank]) {
		for range 2 {
			_, err := Call(c.context(), c.at(0), noteVersion{})
			matches(t, err, []error{raft.ErrNoEffect}, ErrRejected, errNoPayee)
			mentions(t, err, `its first command, "fail"`)
		}
	})
}

func TestBeginWithNeedsACommandOfTheService(t *testing.T) {
	mentions(t, panicOf(func() { versionedBank.BeginWith(note{}) }), "not a command of the service")
}
