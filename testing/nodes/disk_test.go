package nodes

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// disk is the log store and the stable store of a server. It is an in-memory store whose writes a
// test can delay, block or make fail.
type disk struct {
	raft.InmemCommitTrackingStore
	sync    time.Duration // how long a write takes
	slow    atomic.Int64  // extra time per write in nanoseconds, varied by ±50%
	gate    gate.Gate
	writes  atomic.Int64 // counts the writes of entries
	failure atomic.Pointer[error]
	stable  atomic.Pointer[error] // the error for writes to the stable store
	reading atomic.Pointer[error] // the error for reads of entries
}

// fail makes every write to the log fail, until it is called with nil.
func (d *disk) fail(err error) {
	if err == nil {
		d.failure.Store(nil)
		return
	}
	d.failure.Store(&err)
}

// failStable makes every write to the stable store fail with err.
func (d *disk) failStable(err error) { d.stable.Store(&err) }

// failReads makes every read of an entry fail, until it is called with nil.
func (d *disk) failReads(err error) {
	if err == nil {
		d.reading.Store(nil)
		return
	}
	d.reading.Store(&err)
}

// GetLog returns the injected read error, if there is one. The node makes all its reads through
// GetLog, because disk does not announce support for ReadLogs.
func (d *disk) GetLog(index uint64, e *raft.Log) error {
	if err := d.reading.Load(); err != nil {
		return *err
	}
	return d.InmemCommitTrackingStore.GetLog(index, e)
}

// flush simulates the delay of a write, and returns the injected failure, if any.
func (d *disk) flush(failure *atomic.Pointer[error]) error {
	slow := time.Duration(d.slow.Load())
	time.Sleep(d.sync + slow/2 + rand.N(slow+1))
	d.gate.Pass(nil)
	if err := failure.Load(); err != nil {
		return *err
	}
	return nil
}

func (d *disk) StoreLog(e *raft.Log) error { return d.StoreLogs([]*raft.Log{e}) }

func (d *disk) StoreLogs(entries []*raft.Log) error {
	d.writes.Add(1)
	if err := d.flush(&d.failure); err != nil {
		return err
	}
	return d.InmemCommitTrackingStore.StoreLogs(entries)
}

func (d *disk) DeleteRange(lo, hi uint64) error {
	if err := d.flush(&d.failure); err != nil {
		return err
	}
	return d.InmemCommitTrackingStore.DeleteRange(lo, hi)
}

// SetAll writes values such as the term and the vote. It simulates no delay, as if the values were
// flushed together with the next write of entries.
func (d *disk) SetAll(values []raft.StableValue) error {
	d.gate.Pass(nil)
	if err := d.stable.Load(); err != nil {
		return *err
	}
	return d.InmemCommitTrackingStore.SetAll(values)
}

func (d *disk) SetsAllOf() raft.StableStore { return d }
