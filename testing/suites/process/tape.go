package main

import "sync"

// tape keeps the latest requests between the nodes, as an eavesdropper on their network could.
// The zero value is empty.
type tape struct {
	mu       sync.Mutex
	requests [256]string
	next     int
}

// record stores the bytes that a single Read call on a connection returned. That data is nearly
// always one or more whole requests. record skips data larger than 4 KiB. It also skips HTTP
// traffic, which it recognizes by a printable first byte.
func (t *tape) record(b []byte) {
	if len(b) == 0 || len(b) > 4<<10 || b[0] >= ' ' {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests[t.next%len(t.requests)] = string(b)
	t.next++
}

// all returns the recorded requests.
func (t *tape) all() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return append([]string(nil), t.requests[:min(t.next, len(t.requests))]...)
}
