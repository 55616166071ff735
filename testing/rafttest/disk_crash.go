package rafttest

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file injects faults into the writes of a Disk: latency, hangs, errors and crashes.

// boot represents the period between two crashes of a Disk. It tracks the store calls that are in
// progress.
type boot struct {
	dead   chan struct{}  // closed when the crash begins, under the Disk's lock
	over   chan struct{}  // closed when the crash has finished changing the stores
	using  sync.WaitGroup // counts calls into the stores; none begins after dead is closed
	staged atomic.Uint64  // the commit index to store with the next entries, or 0

	// Guarded by the Disk's lock.
	writes []*write // the writes that have begun but not yet reached the stores
}

func newBoot() *boot { return &boot{dead: make(chan struct{}), over: make(chan struct{})} }

func (b *boot) crashed() bool {
	select {
	case <-b.dead:
		return true
	default:
		return false
	}
}

// write is a pending change to one of the underlying stores.
type write struct {
	// do performs the given fraction of the write. It returns the number of parts written and the
	// total number of parts.
	do func(fraction) (done, total int, err error)

	stable  bool // the write goes to the stable store
	instant bool // the write is exempt from the disk's simulated latency

	// prepare is called before do, and returns a function that undoes the write. If prepare is nil,
	// this write and all earlier writes become durable, even with SetLying.
	prepare func() (revert func())
}

// fraction is the share of a write that takes effect, from 0 to 1.
type fraction float64

// of converts the fraction to a number of parts out of n. If the fraction is uniformly distributed
// in [0,1), each result from 0 to n is equally likely.
func (f fraction) of(n int) int { return min(int(float64(f)*float64(n+1)), n) }

// lie is an acknowledged write that a crash may still undo, on a disk with SetLying.
type lie struct {
	acknowledged time.Time
	revert       func()
}

// lieTime is how long a crash can still undo an acknowledged write, on a disk with SetLying.
const lieTime = 100 * time.Millisecond

// read runs a callback that accesses the underlying stores, and injects no faults. If the disk has
// crashed since boot b began, read returns ErrCrashed instead. A crash waits for a running callback
// to return.
func (d *Disk) read(b *boot, do func() error) error {
	d.mu.Lock()
	if b.crashed() {
		d.mu.Unlock()
		return ErrCrashed
	}
	b.using.Add(1)
	d.mu.Unlock()
	defer b.using.Done()
	return do()
}

// write applies a change to an underlying store, subject to the disk's latency, hangs and errors.
// It returns ErrCrashed if the disk has crashed since b began.
func (d *Disk) write(b *boot, w *write, count *int) error {
	latency, ok := d.begin(b, w, count)
	if !ok {
		return ErrCrashed
	}
	// Sleep instead of selecting on a timer, because a synctest bubble handles many timer channels
	// badly.
	time.Sleep(latency)
	d.gate.Pass(b.dead)
	how, err := d.reach(b, w)
	if err == ErrCrashed {
		<-b.over // Crash may still be copying part of this write from the caller's buffers
		return err
	}
	defer b.using.Done()
	return d.carryOut(w, how, err)
}

// begin registers a disk write as in progress, increments count, and returns the write's random
// latency. It returns false if the disk has crashed.
func (d *Disk) begin(b *boot, w *write, count *int) (time.Duration, bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if b.crashed() {
		return 0, false
	}
	*count++
	b.writes = append(b.writes, w)
	if w.instant {
		return 0, true
	}
	return d.latency.draw(d.rng), true
}

// reach is called when the simulated delay of a write is over. It returns the fraction of the write
// that takes effect, and the error to inject. After a crash it returns ErrCrashed and nothing more
// may be written: the crash itself decides how much of each pending write takes effect.
func (d *Disk) reach(b *boot, w *write) (fraction, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if b.crashed() {
		return 0, ErrCrashed
	}
	b.using.Add(1)
	b.writes = slices.DeleteFunc(b.writes, func(o *write) bool { return o == w })
	switch {
	case w.stable && d.stableFailure != nil:
		d.counts.Failed++
		return 0, d.stableFailure
	case !w.stable && d.failure != nil:
		d.counts.Failed++
		return fraction(d.rng.Float64()), d.failure
	default:
		return 1, nil
	}
}

// carryOut applies a write, wholly or in part, to the underlying store. err is the injected
// failure, or nil.
func (d *Disk) carryOut(w *write, how fraction, err error) error {
	revert := d.remember(w)
	done, total, failure := w.do(how)
	d.count(done, total)
	if err == nil {
		err = failure
	}
	if err == nil {
		d.cache(revert)
	}
	return err
}

// remember returns a function with which a crash can undo the write w. It returns nil unless
// SetLying is on and w can be undone.
func (d *Disk) remember(w *write) (revert func()) {
	d.mu.Lock()
	lying := d.lying
	d.mu.Unlock()
	if !lying || w.prepare == nil {
		return nil
	}
	return w.prepare()
}

// cache saves revert, a function that undoes an acknowledged write. A crash within lieTime may call
// that function. If revert is nil, all earlier writes become durable.
func (d *Disk) cache(revert func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if revert == nil {
		d.volatile = nil
		return
	}
	now := time.Now()
	d.volatile = slices.DeleteFunc(d.volatile, func(l lie) bool { return now.Sub(l.acknowledged) > lieTime })
	d.volatile = append(d.volatile, lie{now, revert})
}

func (d *Disk) drawFraction() fraction {
	d.mu.Lock()
	defer d.mu.Unlock()
	return fraction(d.rng.Float64())
}

// count increments the counter of torn writes if done, the number of parts written, is above 0 and
// below total.
func (d *Disk) count(done, total int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if 0 < done && done < total {
		d.counts.Torn++
	}
}

// Crash simulates a power failure. All stores obtained so far become unusable: every call returns
// [ErrCrashed] and changes nothing. Hung calls return at once. Delayed calls return when their
// latency has passed. Completed writes survive. A write in progress takes effect fully, partly or
// not at all: a prefix of its entries or snapshot bytes may remain, whereas a batch of the stable
// store is atomic.
//
// Stores obtained after Crash returns show the surviving content. Other faults remain in force.
func (d *Disk) Crash() { d.end(true) }

// retire simulates the exit of the process: as after Crash, the stores obtained so far become
// unusable, but no acknowledged write is lost, even with SetLying.
func (d *Disk) retire() { d.end(false) }

func (d *Disk) end(powerLost bool) {
	b := d.kill()
	if b == nil {
		return
	}
	b.using.Wait() // no other goroutine uses the stores after this
	for _, w := range b.writes {
		// The error is ignored, because the write's caller gets ErrCrashed anyway.
		done, total, _ := w.do(d.drawFraction())
		d.count(done, total)
	}
	if powerLost {
		d.forget()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if powerLost {
		d.counts.Crashes++
	}
	d.boot = newBoot()
	close(b.over)
}

// kill begins a crash: it makes the stores obtained so far refuse further calls. It returns the
// boot that those stores belong to, or nil if another crash is in progress.
func (d *Disk) kill() *boot {
	d.mu.Lock()
	defer d.mu.Unlock()
	b := d.boot
	if b.crashed() {
		return nil
	}
	close(b.dead)
	return b
}

// forget undoes a random number of the latest writes that were acknowledged before they were
// durable; see SetLying.
func (d *Disk) forget() {
	for _, l := range d.drawForgotten() {
		l.revert()
	}
}

// drawForgotten picks at random the acknowledged writes that a crash loses (see SetLying), and
// returns them, the latest first. The others become durable.
func (d *Disk) drawForgotten() []lie {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	lies := slices.DeleteFunc(d.volatile, func(l lie) bool { return now.Sub(l.acknowledged) > lieTime })
	d.volatile = nil
	forgotten := lies[d.rng.IntN(len(lies)+1):]
	d.counts.Forgotten += len(forgotten)
	slices.Reverse(forgotten)
	return forgotten
}
