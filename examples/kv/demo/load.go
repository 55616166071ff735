package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

const progressInterval = 2 * time.Second

// load records the writes that the cluster has acknowledged so far.
type load struct {
	sums [][sha256.Size]byte // the hash of each acknowledged item's content

	// acked says whether each item is acknowledged; set after the item's entry in sums.
	acked []atomic.Bool

	keys  atomic.Int64 // the number of acknowledged keys
	bytes atomic.Int64

	half    int64
	halfway chan struct{} // closed when half of the keys are acknowledged

	// The items from this index on wait until the leader is dead, so that the kill cannot come after
	// the last write.
	heldBack int
	isDead   chan struct{} // closed after the kill

	// killed is the Unix time in nanoseconds at which the leader was killed; 0 until then.
	killed atomic.Int64

	// recovery is the time in nanoseconds from the kill to the first success of a write that began
	// after the kill.
	recovery atomic.Int64

	// A write is across the kill if it began before that success, and ended after the kill.
	mu          sync.Mutex
	early       int           // the number of running writes that began before that success
	longestWait time.Duration // the duration of the slowest write across the kill
}

func newLoad(items int) *load {
	return &load{
		sums:     make([][sha256.Size]byte, items),
		acked:    make([]atomic.Bool, items),
		half:     int64(items+1) / 2,
		halfway:  make(chan struct{}),
		heldBack: items * 2 / 3,
		isDead:   make(chan struct{}),
	}
}

// ack records that item i was acknowledged. It is called once for each item.
func (l *load) ack(i int, content []byte, begun time.Time) {
	l.sums[i] = sha256.Sum256(content)
	l.acked[i].Store(true)
	l.bytes.Add(int64(len(content)))
	if killed := l.killed.Load(); killed != 0 && begun.UnixNano() > killed {
		l.recovery.CompareAndSwap(0, time.Now().UnixNano()-killed)
	}
	if l.keys.Add(1) == l.half {
		close(l.halfway)
	}
}

// timeWrite is called when a write begins, and its result when the write has ended.
func (l *load) timeWrite() (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recovery.Load() != 0 {
		return func() {}
	}
	l.early++
	begun := time.Now()
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.early--
		if l.killed.Load() != 0 {
			l.longestWait = max(l.longestWait, time.Since(begun))
		}
	}
}

// waitAcrossKill returns the duration of the slowest write across the kill, once all have ended.
func (l *load) waitAcrossKill() (longest time.Duration, isKnown bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.longestWait, l.recovery.Load() != 0 && l.early == 0
}

func (d *demo) loadAndKill(ctx context.Context) error {
	begin := time.Now()
	d.load = newLoad(len(d.items))
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	reporting, done := context.WithCancel(ctx)
	defer done()

	// The first goroutine that fails cancels the others.
	var work, reports sync.WaitGroup
	start := func(do func(context.Context) error) {
		work.Go(func() {
			if err := do(ctx); err != nil {
				fail(err)
			}
		})
	}
	start(func(ctx context.Context) error { return each(ctx, d.opts.clients, len(d.items), d.putItem) })
	start(d.killHalfway)
	reports.Go(func() { d.progress(reporting, begin) })
	work.Wait()
	took := time.Since(begin)
	done()
	reports.Wait()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return d.reportLoad(took)
}

// putItem writes one file, and retries until the write is acknowledged. The clients start at
// different nodes, so followers forward many of the requests.
func (d *demo) putItem(ctx context.Context, i int) error {
	if i >= d.load.heldBack {
		select {
		case <-d.load.isDead:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	content, err := os.ReadFile(d.items[i].path)
	if err != nil {
		return err
	}
	defer d.load.timeWrite()()
	begun := time.Now()
	if err := d.client.put(ctx, i, d.items[i].key, content); err != nil {
		return fmt.Errorf("writing %s: %w", d.items[i].key, err)
	}
	d.load.ack(i, content, begun)
	return nil
}

func (d *demo) reportLoad(took time.Duration) error {
	l := d.load
	if n := l.keys.Load(); n != int64(len(d.items)) {
		return fmt.Errorf("%d of %d writes were acknowledged", n, len(d.items))
	}
	d.out.line("%s keys, %s acknowledged in %s: %s keys/s, %s/s, by %d clients",
		count(l.keys.Load()), megabytes(l.bytes.Load()), seconds(took),
		count(int64(float64(l.keys.Load())/took.Seconds())),
		megabytes(int64(float64(l.bytes.Load())/took.Seconds())), d.opts.clients)
	d.out.line("each key is a file of %s bytes on average, sent by HTTP and on a majority of the disks when acknowledged",
		count(l.bytes.Load()/l.keys.Load()))
	d.out.line("the time includes the failover; the clients and all nodes share this machine, so this is no benchmark")
	d.out.line("%s requests were repeated at another node, %s of them after \"may or may not have been applied\"",
		count(d.client.retries.Load()), count(d.client.unknown.Load()))
	return nil
}

// progress prints a line every two seconds until ctx ends.
func (d *demo) progress(ctx context.Context, begin time.Time) {
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			keys := d.load.keys.Load()
			d.out.line("%6s/%s keys  %8s  %5s keys/s", count(keys), count(len(d.items)),
				megabytes(d.load.bytes.Load()), count(int64(float64(keys)/time.Since(begin).Seconds())))
		case <-ctx.Done():
			return
		}
	}
}

// killHalfway kills the leader when half of the keys are written, and reports how long the other
// nodes take to elect a leader and to acknowledge a write, and how long the slowest client waits.
func (d *demo) killHalfway(ctx context.Context) error {
	select {
	case <-d.load.halfway:
	case <-ctx.Done():
		return ctx.Err()
	}
	leader, st, err := d.findLeader(ctx)
	if err != nil {
		return err
	}
	d.load.killed.Store(time.Now().UnixNano())
	leader.kill()
	killed := time.Now()
	close(d.load.isDead)
	d.dead, d.deadIndex = leader, st.LastIndex
	d.out.line("killed the leader, %s (term %d), at %s acknowledged keys", leader.id, st.Term, count(d.load.keys.Load()))

	next, nst, err := d.findLeader(ctx)
	if err != nil {
		return err
	}
	if nst.Term <= st.Term {
		return fmt.Errorf("the term did not increase: the new leader %s has term %d, and the killed leader %s had term %d", next.id, nst.Term, leader.id, st.Term)
	}
	d.out.line("%s is the leader in term %d, %s after the kill", next.id, nst.Term, seconds(time.Since(killed)))
	var longest time.Duration
	err = poll(ctx, "the writes across the kill", func() (isKnown bool) {
		longest, isKnown = d.load.waitAcrossKill()
		return isKnown
	})
	if err != nil {
		return err
	}
	d.out.line("first write acknowledged %s after the kill; the longest wait of any client across the kill was %s",
		seconds(time.Duration(d.load.recovery.Load())), seconds(longest))
	return nil
}

// each calls do for every i from 0 to n-1, using the given number of goroutines. After the first
// error it cancels the running calls, starts no more, and returns that error.
func each(ctx context.Context, workers, n int, do func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			for i := int(next.Add(1) - 1); i < n && ctx.Err() == nil; i = int(next.Add(1) - 1) {
				if err := do(ctx, i); err != nil {
					cancel(err)
				}
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}
