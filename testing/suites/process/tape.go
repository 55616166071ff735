package main

import "sync"

// tape keeps the last requests that were sent between nodes: what a neighbour in the
// same network has overheard. The zero value is empty.
type tape struct {
	mu       sync.Mutex
	requests [256]string
	next     int
}

// record keeps what arrived in one piece, which nearly always is one request, or some. It
// leaves out what is large, and HTTP, which begins with a letter.
func (t *tape) record(b []byte) {
	if len(b) == 0 || len(b) > 4<<10 || b[0] >= ' ' {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests[t.next%len(t.requests)] = string(b)
	t.next++
}

// all returns what is on the tape.
func (t *tape) all() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return append([]string(nil), t.requests[:min(t.next, len(t.requests))]...)
}
