package raftstate

import (
	"context"
	"testing"
	"time"
)

// A job of the leader begins on the restored state, or after a rollback on the previous one.
func TestJobSeesRestores(t *testing.T) {
	for _, size := range []int{1, 3} {
		runCluster(t, bankMachine, size, func(t *testing.T, c *cluster[bank]) {
			i, seen := c.leader(0), make(chan int64, 1)
			r := c.at(i)
			go r.Node.RunAsLeader(context.Background(), func(ctx context.Context, _ uint64) { seen <- r.Local().N })
			expect := func(want int64) {
				t.Helper()
				select {
				case got := <-seen:
					same(t, got, want)
				case <-time.After(time.Minute):
					t.Fatal("no run")
				}
			}
			expect(0)
			for n := int64(1); n < 5; n++ {
				must(t, c.restore(i, snapshotWith(10*n)))
				expect(10 * n)
				mustCall(c, i, add{1})
				if c.restore(i, "rubbish") == nil {
					t.Fatal("restored")
				}
				expect(10*n + 1)
			}
		})
	}
}
