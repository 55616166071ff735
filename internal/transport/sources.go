package transport

import "sync"

// This file lets a transport detect that a peer's process has exited, by noticing that all
// connections from that peer have closed.

// Sources counts, for each server ID, the connections on which that server sends AppendEntries
// requests. It is safe for concurrent use, and its zero value is ready to use.
type Sources struct {
	mu      sync.Mutex
	numbers map[string]int
	lost    func(string) // called when a server's last connection is lost; may be nil
}

// Handle sets the function to call when a server's last connection is lost.
func (s *Sources) Handle(lost func(from string)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lost = lost
}

// Add counts a new connection from a server.
func (s *Sources) Add(from string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.numbers == nil {
		s.numbers = map[string]int{}
	}
	s.numbers[from]++
}

// Remove decrements the count of connections from a server. byPeer is true if the remote end closed
// the connection. If byPeer is true and no connection is left, Remove calls the function set by
// Handle, which may block. If from is empty, the connection was never counted, and Remove does
// nothing.
func (s *Sources) Remove(from string, byPeer bool) {
	if from == "" {
		return
	}
	s.mu.Lock()
	s.numbers[from]--
	last, lost := s.numbers[from] == 0, s.lost
	if last {
		delete(s.numbers, from)
	}
	s.mu.Unlock()
	if last && byPeer && lost != nil {
		lost(from)
	}
}
