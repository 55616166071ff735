package pacing

import (
	"slices"
	"testing"
	"testing/synctest"
)

func TestHoldersThatAreStuckLeaveRoom(t *testing.T) {
	const size, item, holders = 1 << 20, 100, 1000
	var pool Pool
	pool.Resize(size)
	for range holders {
		s, held := Share{Pool: &pool}, 0
		for !s.IsFull() {
			held += item
			s.Hold(held)
		}
		if held == 0 {
			t.Fatal("a share that holds nothing is reported as full")
		}
	}
	if pool.Used() > size+holders*item {
		t.Errorf("%d bytes are held in a pool of %d", pool.Used(), size)
	}
}

func TestReserveLeavesRoomForBatches(t *testing.T) {
	const item = 4 << 10
	pool, stuck := &NewBudget().Proposals, 0
	for _, tt := range []struct{ stuck, room int }{{20, 100 << 10}, {100, 24 << 10}, {2000, 16 << 10}} {
		for ; stuck < tt.stuck; stuck++ {
			for s := (Share{Pool: pool}); !s.IsFull(); {
				s.Hold(s.held + item)
			}
		}
		if room := (&Share{Pool: pool}).Limit(); room < tt.room {
			t.Errorf("%d stuck holders leave room for %d bytes", stuck, room)
		}
	}
	if pool.Used() > DefaultBytes {
		t.Errorf("%d stuck holders have %d bytes", stuck, pool.Used())
	}
}

func TestShareGrowsWhenOthersShrink(t *testing.T) {
	var pool Pool
	pool.Resize(1000)
	a, b := Share{Pool: &pool}, Share{Pool: &pool}
	a.Hold(500)
	if b.Hold(250); !a.IsFull() || !b.IsFull() {
		t.Errorf("the limits are %d and %d", a.Limit(), b.Limit())
	}
	if a.Hold(0); b.Limit() != 500 {
		t.Errorf("the limit is %d", b.Limit())
	}
}

func TestLaneAdmitsInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lane, left := NewLane(10), make(chan struct{})
		first := lane.Open()
		first.Add(100) // more than the lane's capacity of 10
		var admitted []int
		accounts := []*Account{lane.Open(), lane.Open(), lane.Open()}
		for i, over := range []chan struct{}{nil, left, nil} {
			go func() {
				if accounts[i].Await(10, over) {
					admitted = append(admitted, i)
				}
			}()
			synctest.Wait()
		}
		close(left)
		for i, step := range []struct {
			do   func()
			want []int
		}{
			{func() { first.Add(-90) }, nil},
			{first.Close, []int{0}},
			// Releasing bytes after Close, as a late answer would, admits no waiting account.
			{func() { first.Add(-10) }, []int{0}},
			{accounts[0].Close, []int{0, 2}},
		} {
			synctest.Wait()
			step.do()
			if synctest.Wait(); !slices.Equal(admitted, step.want) {
				t.Fatalf("step %d: admitted %v, want %v", i, admitted, step.want)
			}
		}
	})
}
