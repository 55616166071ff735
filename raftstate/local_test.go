package raftstate

import (
	"testing"
	"time"
)

func TestLocalWorksWithoutAMajority(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		same(t, c.at(0).Local(), bank{})
		mustCall(c, 0, note{"a"})
		must(t, c.at(0).Node.Snapshot().Error())
		c.at(0).Local().Notes[0] = "private"
		for i := range 3 {
			c.kill(i)
		}
		same(t, c.at(0).Local().Notes, []string{"a"})
		c.start(0)
		same(t, c.at(0).Local().Notes, []string{"a"})
	})
}

func TestLocalWorksAfterAHalt(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, add{7})
		c.at(0).Node.Apply([]byte(`["bank","unknown",{},{}]`), 0)
		<-c.at(0).Node.Done()
		same(t, c.at(0).Local().N, int64(7))
	})
}

// snapshotWith returns a snapshot of a bank with the balance n.
func snapshotWith(n int64) string {
	f := emptyFSM(bankMachine)
	f.call(add{n})
	return f.snapshot()
}

func TestLocalHidesAnUncommittedRestore(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		leader := c.leader(0)
		mustCall(c, leader, add{1})
		must(t, c.restore(leader, snapshotWith(2)))
		time.Sleep(time.Second)
		same(t, c.at(leader+1).Local().N, int64(2))
		if c.at(leader).fsm.published.Load().lastRestore.previousStateIfUncommitted() != nil {
			t.Error("the state from before a committed restore is still in memory")
		}
		must(t, c.at(leader).Node.Snapshot().Error())

		c.network.Isolate(c.address(leader))
		go c.restore(leader, snapshotWith(666))
		time.Sleep(300 * time.Millisecond)
		same(t, c.at(leader).Local().N, int64(2))
		c.kill(leader)
		same(t, c.at(leader).Local().N, int64(2))
		c.start(leader)
		time.Sleep(10 * time.Second)
		same(t, c.at(leader).fsm.published.Load().State.N, int64(666))
		same(t, c.at(leader).Local().N, int64(0))

		mustCall(c, leader+1, add{1})
		c.network.Heal()
		c.read(leader)
		same(t, c.at(leader).Local().N, int64(3))
	})
}
