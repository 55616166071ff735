package main

import "sync"

// gate blocks the goroutines that call pass while it is shut. Its zero value is open.
type gate struct {
	mu      sync.Mutex
	barrier chan struct{} // nil while open
	waiting int
}

// pass returns when the gate is open.
func (g *gate) pass() {
	g.mu.Lock()
	barrier := g.barrier
	if barrier == nil {
		g.mu.Unlock()
		return
	}
	g.waiting++
	g.mu.Unlock()
	<-barrier
	g.mu.Lock()
	g.waiting--
	g.mu.Unlock()
}

func (g *gate) shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.barrier == nil {
		g.barrier = make(chan struct{})
	}
}

func (g *gate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.barrier != nil {
		close(g.barrier)
		g.barrier = nil
	}
}
