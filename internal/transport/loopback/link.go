// Package loopback has the connections and pipelines of InmemTransport, which carries requests
// within one process. It uses only channels and timers, so it works with testing/synctest.
package loopback

import (
	"sync"

	"github.com/hashicorp/raft/internal/sources"
)

// Link is a one-way connection from one transport to another.
type Link struct {
	// Cut is closed when the link is disconnected.
	Cut chan struct{}

	peer *sources.Sources // the servers from which the receiving transport has connections

	mu sync.Mutex // guards the fields below

	// from is the ID of the server that sends AppendEntries on this link; empty until SetSender is
	// called.
	from string

	ended bool
}

// NewLink returns a link to another transport. peer is that transport's record of the servers
// connected to it.
func NewLink(peer *sources.Sources) *Link { return &Link{Cut: make(chan struct{}), peer: peer} }

// SetSender tells the peer which server uses this link, so that the peer can detect the loss of
// that server. Only the first call has an effect.
func (l *Link) SetSender(id []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.from == "" && !l.ended {
		l.from = string(id)
		l.peer.Add(l.from)
	}
}

// End disconnects the link and, if noticed is set, reports the loss to the peer. The peer's
// connection-loss handler may block, so it runs on its own goroutine.
func (l *Link) End(noticed bool) {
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
