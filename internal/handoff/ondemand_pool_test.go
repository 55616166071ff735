package handoff

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// Blocked tasks, however many, never delay another task. The synctest bubble also checks that an
// idle pool has no goroutine.
func TestBlockedTasksHoldUpNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p Pool
		var done atomic.Int32
		release := make(chan struct{})
		defer close(release)
		for range 100 {
			p.Go(func() { <-release })
			p.Go(func() { done.Add(1) })
		}
		if synctest.Wait(); done.Load() != 100 {
			t.Errorf("%d of 100 tasks have run", done.Load())
		}
	})
}

func TestPoolThatIsNeverIdleStaysSmall(t *testing.T) {
	// With hasSpare set, the pool starts no goroutine, so the test can dequeue the tasks itself.
	p := Pool{hasSpare: true}
	p.Go(func() {})
	for range 1000 {
		p.Go(func() {})
		p.take(false)
	}
	if cap(p.tasks) > 8 {
		t.Errorf("a pool with two tasks has room for %d", cap(p.tasks))
	}
}

func TestGoNextOvertakes(t *testing.T) {
	// With hasSpare set, the pool starts no goroutine, so the test can dequeue the tasks itself.
	p, order := Pool{hasSpare: true}, ""
	p.Go(func() { p.GoNext(func() { order += "a" }) })
	p.Go(func() { order += "b" })
	for task := p.take(false); task != nil; task = p.take(false) {
		task()
	}
	if order != "ab" {
		t.Errorf("the tasks have run in the order %q", order)
	}
}
