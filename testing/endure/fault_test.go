package endure_test

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file slows a part down, or stops it.

// fault is the fault of a row. It belongs to a machine, so it outlasts a restart.
type fault struct {
	row
	network *simnet.Network

	isOn  atomic.Bool
	ended chan struct{}
	mends []func()
}

// slowPersist is how long a Persist takes at half of its load: twice the longest time between two
// snapshots.
const slowPersist = 2 * betweenSnapshots

// begin starts the fault of the victim.
func (f *fault) begin(victim string, others []string) {
	f.isOn.Store(true)
	if f.part != link {
		return
	}
	for _, other := range others {
		for _, path := range [][2]string{{victim, other}, {other, victim}} {
			if f.degree == stopped {
				f.mends = append(f.mends, f.network.Cut(path[0], path[1]))
			} else {
				f.network.SetRate(path[0], path[1], int(f.bytesIn(interval)*int64(time.Second)/int64(2*interval)))
				f.mends = append(f.mends, func() { f.network.SetRate(path[0], path[1], 0) })
			}
		}
	}
}

// end lets the work that waits finish at once. It may be called again.
func (f *fault) end() {
	if !f.isOn.Swap(false) {
		return
	}
	close(f.ended)
	for _, mend := range f.mends {
		mend()
	}
}

// brake delays the work of one process. That of a healthy server has no fault.
type brake struct {
	fault  *atomic.Pointer[fault]
	killed chan struct{}
}

func (b brake) onApply()   { b.hold(apply, func(row) time.Duration { return 2 * interval }) }
func (b brake) onPersist() { b.hold(persist, func(row) time.Duration { return slowPersist }) }

// onWrite takes as long as a durable write of so many bytes.
func (b brake) onWrite(bytes int) {
	time.Sleep(time.Millisecond)
	b.hold(disk, func(r row) time.Duration {
		return 2 * interval * time.Duration(bytes) / time.Duration(r.commandSize())
	})
}

// hold delays a piece of a faulty part's work. atHalf returns how long the work takes unless the part
// has stopped.
func (b brake) hold(p part, atHalf func(row) time.Duration) {
	f := b.fault.Load()
	if f == nil || f.part != p || !f.isOn.Load() {
		return
	}
	var done <-chan time.Time
	if f.degree == half {
		done = time.After(atHalf(f.row))
	}
	select {
	case <-done:
	case <-f.ended:
	case <-b.killed:
	}
}
