package raft

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/protocol/overload"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// crowdedQueue returns a queue that is full of local proposals, with as many waiting, and a
// function that forwards a batch to it. Every proposal has 1 MiB.
func crowdedQueue() (q *proposalQueue, forward func(count int) []*logFuture) {
	q = newProposalQueue(func() {})
	data := make([]byte, 1<<20)
	for range 2 * queueBytes / len(data) {
		_, _ = q.tryPut(newLogFuture(Log{Data: data}))
	}
	return q, func(count int) (futures []*logFuture) {
		batch := new(receivedBatch)
		batch.unsettled.Store(int32(count + 1)) // there is nobody to respond to
		for i := range count {
			futures = append(futures, newLogFuture(Log{Data: data}))
			futures[i].forwardedIn = batch
		}
		go q.putForwarded("follower", futures)
		synctest.Wait()
		return futures
	}
}

// A follower and the leader's own callers share a crowded queue evenly.
func TestServersShareACrowdedQueue(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q, forward := crowdedQueue()
		defer q.close(ErrRaftShutdown)
		forward(40)
		var limit overload.Limit
		limit.Observe(time.Now(), overload.Log{}, 0)
		forwarded := 0
		for range 20 {
			if q.takeWithin(&limit, new(atomic.Uint64), 1, 1)[0].forwardedIn != nil {
				forwarded++
			}
		}
		if forwarded < 9 || forwarded > 11 {
			t.Errorf("%d of 20 proposals are the follower's", forwarded)
		}
	})
}

// A forwarded batch stops waiting when its server sends another, or the queue is closed.
func TestWaitingBatchEnds(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q, forward := crowdedQueue()
		first, second := forward(1), forward(1)
		q.close(ErrRaftShutdown)
		third := forward(1)
		if a, b, c := first[0].err, second[0].err, third[0].err; a != errBatchReplaced || b != ErrRaftShutdown || c != ErrRaftShutdown {
			t.Errorf("the batches end with %v, %v and %v", a, b, c)
		}
	})
}
