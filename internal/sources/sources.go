// Package sources lets a transport detect that a peer's process has exited, from the end of all its
// connections.
package sources

import "sync"

// Sources counts the connections over which AppendEntries come in, by the ID of the server that sends them.
// The zero value is ready for use, by any goroutine.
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

// Remove decrements the count of connections from a server. If none is left and byPeer says that the remote end
// closed this one, it calls the handler for lost servers, which may block. An empty from is ignored: it means a
// connection that was never counted.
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
