// Package gate lets a test block goroutines at a chosen point, and release them later.
package gate

import "sync"

// Gate is a barrier that a test can open and shut. While the gate is shut, Pass blocks. The zero
// value is an open gate. A Gate is safe for concurrent use.
type Gate struct {
	mu   sync.Mutex
	shut chan struct{} // nil while the gate is open
}

// Hold shuts the gate.
func (g *Gate) Hold() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.shut == nil {
		g.shut = make(chan struct{})
	}
}

// Release opens the gate, and unblocks all waiting goroutines.
func (g *Gate) Release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.shut != nil {
		close(g.shut)
		g.shut = nil
	}
}

// Pass blocks while the gate is shut, unless cancel is closed.
func (g *Gate) Pass(cancel <-chan struct{}) {
	g.mu.Lock()
	shut := g.shut
	g.mu.Unlock()
	if shut == nil {
		return
	}
	select {
	case <-shut:
	case <-cancel:
	}
}
