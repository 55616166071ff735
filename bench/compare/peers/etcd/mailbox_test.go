package main

import (
	"sync"
	"testing"
)

// A receiver that waits on the mailbox's ready channel gets every value. Each sender's values
// arrive in the order sent.
func TestMailbox(t *testing.T) {
	const senders, each = 4, 5000
	m := newMailbox[[2]int]()
	var sending sync.WaitGroup
	for s := range senders {
		sending.Go(func() {
			for i := range each {
				m.put([2]int{s, i})
			}
		})
	}
	var (
		next  [senders]int
		batch [][2]int
	)
	for got := 0; got < senders*each; got += len(batch) {
		<-m.ready
		batch = m.take(batch)
		for _, v := range batch {
			if s, i := v[0], v[1]; i != next[s] {
				t.Fatalf("sender %d: got %d, want %d", s, i, next[s])
			}
			next[v[0]]++
		}
	}
	sending.Wait()
	if rest := m.take(nil); len(rest) > 0 {
		t.Errorf("the mailbox has %d more values than were sent", len(rest))
	}
}
