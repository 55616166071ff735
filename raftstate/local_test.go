package raftstate

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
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

// diverge changes the state of server i behind the log's back, and has a comparison find that.
func diverge(c *cluster[bank], i int) {
	c.read(i)
	wrong := *c.at(i).fsm.published.Load()
	wrong.State.N = 666
	c.at(i).fsm.published.Store(&wrong)
	_, err := c.at(i).Node.CompareStates(c.context())
	must(c.t, err)
}

func TestDivergedServerAnswersOnlyLocal(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		wrong := c.leader(0) + 1
		mustCall(c, wrong, add{1})
		diverge(c, wrong)
		r := c.at(wrong)
		_, errOfRead := r.Read(c.context())
		_, errOfWait := r.Wait(c.context(), func(bank) bool { return true })
		_, errOfCall := Call(c.context(), r, add{1})
		_, errOfCallOnce := CallOnce(c.context(), r, "key", time.Hour, add{1})
		for _, err := range []error{errOfRead, errOfWait, errOfCall, errOfCallOnce} {
			matches(t, err, []error{raft.ErrDiverged, raft.ErrNoEffect})
		}
		same(t, []int64{r.Local().N, c.read(wrong + 1).N}, []int64{666, 1})

		// Local shows a restored state before a comparison has judged it, and Read waits for that.
		must(t, c.restore(c.leader(wrong+1), snapshotWith(2)))
		time.Sleep(500 * time.Millisecond)
		same(t, []any{r.Node.Status().Diverged, r.Local().N}, []any{true, int64(2)})
		same(t, c.read(wrong).N, int64(2))
	})
}
