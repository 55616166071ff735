package transport

import (
	"sync"
)

// This file has the connections and pipelines of InmemTransport, which carries requests
// within one process. It uses only channels and timers, so it works with testing/synctest.

// LoopbackLink is a one-way connection from one transport to another.
type LoopbackLink struct {
	// Cut is closed when the link is disconnected.
	Cut chan struct{}

	peer *Sources // the servers from which the receiving transport has connections

	mu sync.Mutex // guards the fields below

	// from is the ID of the server that sends AppendEntries on this link; empty until SetSender is
	// called.
	from string

	ended bool
}

// NewLoopbackLink returns a link to another transport. peer is that transport's record of the servers
// connected to it.
func NewLoopbackLink(peer *Sources) *LoopbackLink {
	return &LoopbackLink{Cut: make(chan struct{}), peer: peer}
}

// SetSender tells the peer which server uses this link, so that the peer can detect the loss of
// that server. Only the first call has an effect.
func (l *LoopbackLink) SetSender(id []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.from == "" && !l.ended {
		l.from = string(id)
		l.peer.Add(l.from)
	}
}

// End disconnects the link and, if noticed is set, reports the loss to the peer. The peer's
// connection-loss handler may block, so it runs on its own goroutine.
func (l *LoopbackLink) End(noticed bool) {
	close(l.Cut)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
	if noticed {
		go l.peer.Remove(l.from, true)
	} else {
		l.peer.Remove(l.from, false)
	}
}
