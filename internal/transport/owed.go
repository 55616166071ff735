package transport

import (
	"context"
	"slices"
	"time"
)

// This file lets a server that stops answer the commands that were forwarded to it. Other requests
// can be repeated, but the sender of an unanswered command does not know whether it took effect.

// AnswerPatience is the longest wait for the answers to forwarded commands.
const AnswerPatience = 2 * time.Second

// owedAnswer is the answer to a forwarded request. It is owed from the moment the request begins to
// arrive. That ends when the answer has left this process, the connection is closed, or the request
// turns out to have no commands.
type owedAnswer struct {
	conn    *serverConn
	group   *Group        // nil unless the request is for an open group
	settled chan struct{} // closed by settle
}

// owe notes that a request of the given kind has begun to arrive. It returns nil unless the request
// may have forwarded commands.
func (c *serverConn) owe(kind byte, g *Group) *owedAnswer {
	if !c.net.protocol.IsForward(kind) {
		return nil
	}
	a := &owedAnswer{c, g, make(chan struct{})}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.owed = append(c.owed, a)
	return a
}

// keepFor returns a if its request, whose class is known now, has commands. Otherwise it settles a
// and returns nil.
func (a *owedAnswer) keepFor(class Class) *owedAnswer {
	if a != nil && class != Commands {
		a.settle()
		return nil
	}
	return a
}

// settle ends the wait for an answer. It may be called repeatedly.
func (a *owedAnswer) settle() {
	c := a.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	if i := slices.Index(c.owed, a); i >= 0 {
		c.owed = slices.Delete(c.owed, i, i+1)
		close(a.settled)
	}
}

// AwaitAnswers waits until the transport owes no answer to forwarded commands, until ctx is done,
// and for AnswerPatience at most. No later call waits for the answers that it has given up on.
func (n *Transport) AwaitAnswers(ctx context.Context) { n.awaitAnswers(ctx, nil) }

// AwaitAnswers is like [Transport.AwaitAnswers], for the requests of this group.
func (g *Group) AwaitAnswers(ctx context.Context) { g.net.awaitAnswers(ctx, g) }

func (n *Transport) awaitAnswers(ctx context.Context, g *Group) {
	ctx, cancel := context.WithTimeout(ctx, AnswerPatience)
	defer cancel()
	for owed := n.owedFor(g); len(owed) > 0; owed = n.owedFor(g) {
		for _, a := range owed {
			select {
			case <-a.settled:
			case <-a.conn.dead:
			case <-ctx.Done():
			}
			a.settle()
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// owedFor returns the answers that are owed for a group, or all if g is nil.
func (n *Transport) owedFor(g *Group) (owed []*owedAnswer) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.accepted {
		c.mu.Lock()
		for _, a := range c.owed {
			if g == nil || a.group == g {
				owed = append(owed, a)
			}
		}
		c.mu.Unlock()
	}
	return owed
}
