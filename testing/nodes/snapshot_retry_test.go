package nodes

import (
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// snapshotWire is a transport that counts the snapshots it sends. While the field hangs is set,
// each transfer of a snapshot fails after ten seconds.
type snapshotWire struct {
	raft.Transport
	sent  *atomic.Int32
	hangs *atomic.Bool
}

func (w snapshotWire) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if w.sent.Add(1); w.hangs.Load() {
		time.Sleep(10 * time.Second)
		return io.ErrUnexpectedEOF
	}
	return w.Transport.InstallSnapshot(id, to, req, resp, data)
}

// withLateServer runs a test in which a new server needs a snapshot.
func withLateServer(t *testing.T, test func(c *cluster, w snapshotWire, lead, late *node)) {
	w := snapshotWire{sent: new(atomic.Int32), hangs: new(atomic.Bool)}
	prepare := func(n *node) {
		n.wire = func(inner raft.Transport) raft.Transport { return snapshotWire{inner, w.sent, w.hangs} }
	}
	bubble(t, options{size: 1, config: trailing(1), prepare: prepare}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.fill(10)
		c.must(lead.Snapshot())
		late := c.add()
		late.start()
		test(c, w, lead, late)
	})
}

func TestRefusedSnapshotIsSentLessOften(t *testing.T) {
	withLateServer(t, func(c *cluster, w snapshotWire, lead, late *node) {
		late.fsm.failing.Store(true)
		c.must(lead.AddNonvoter(late.id, late.addr, 0, 0))
		if time.Sleep(3 * time.Minute); w.sent.Load() > 30 {
			c.t.Errorf("the snapshot was sent %d times in three minutes", w.sent.Load())
		}
		late.fsm.failing.Store(false)
		c.converge()
	})
}

func TestReturningServerGetsItsSnapshotAtOnce(t *testing.T) {
	withLateServer(t, func(c *cluster, w snapshotWire, lead, late *node) {
		w.hangs.Store(true)
		c.must(lead.AddNonvoter(late.id, late.addr, 0, 0))
		c.wait("a third attempt", func() bool { return w.sent.Load() == 3 })
		began := time.Now()
		c.isolate(late)
		time.Sleep(5 * time.Second)
		c.heal()
		w.hangs.Store(false)
		if c.converge(); time.Since(began) > 12*time.Second {
			c.t.Errorf("the server caught up only %v after the start of an attempt that hung for 10s", time.Since(began))
		}
	})
}
