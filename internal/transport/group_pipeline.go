package transport

import (
	"slices"
	"sync"
	"sync/atomic"
)

// groupPipeline sends one group's AppendEntries requests over the shared connections without waiting for the
// responses, and completes them in the order sent. It has no goroutine.
type groupPipeline struct {
	group    *Group
	id, addr string
	mayBlock atomic.Bool // a call has been sent that is not prompt

	mu           sync.Mutex
	changed      sync.Cond  // a call is done, or the pipeline has ended
	sent         []*Call    // the calls that are not completed yet
	unanswered   int        // counts those, and the reserved places
	link         *groupLink // the connection of the latest request; nil before the first
	isCompleting bool       // a goroutine is in complete
	err          error      // the error that ended the pipeline
	abandoned    chan struct{}
}

// Pipeline opens a pipeline over the shared connections. The Response of a Call that fails may still be written to
// afterwards.
func (g *Group) Pipeline(id, target string) (Pipeline, error) {
	if g.isClosed.Load() {
		return nil, g.net.errors.Shutdown
	}
	p := &groupPipeline{group: g, id: id, addr: target, abandoned: make(chan struct{})}
	p.changed.L = &p.mu
	return p, nil
}

func (p *groupPipeline) Reserve() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.err == nil && p.unanswered == p.group.net.inFlight {
		p.changed.Wait()
	}
	if p.group.isClosed.Load() {
		p.fail(p.group.net.errors.Shutdown)
	}
	if p.err == nil {
		p.unanswered++
	}
	return p.err
}

// Send chooses between the ordinary connection and the one for large requests. Requests arrive in order only within one
// connection, so the pipeline changes it only when the previous request has been answered. A large request waits for that.
func (p *groupPipeline) Send(c *Call) error {
	traits := p.group.net.protocol.Describe(c.Request)
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.isWaiting() && traits.isBulk() && !p.link.isBulk {
		p.changed.Wait()
	}
	if p.err == nil && !p.isWaiting() {
		p.mu.Unlock() // the address comes from the service's ServerAddressProvider, which may block
		link := p.group.net.linkTo(p.id, p.addr, traits.isBulk())
		if p.mu.Lock(); !p.isWaiting() {
			p.link = link
		}
	}
	if p.err != nil {
		return p.err
	}
	p.send(c, traits.Class)
	return nil
}

func (p *groupPipeline) TrySend(c *Call) bool {
	traits := p.group.net.protocol.Describe(c.Request)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil || p.unanswered == p.group.net.inFlight || traits.isBulk() || p.link == nil || p.link.isBulk || isClosed(p.link.dead) {
		return false
	}
	p.unanswered++
	p.send(c, traits.Class)
	return true
}

// isWaiting reports whether the latest request has no outcome yet.
func (p *groupPipeline) isWaiting() bool {
	return len(p.sent) > 0 && !p.sent[len(p.sent)-1].shared.isDone.Load()
}

func (p *groupPipeline) send(c *Call, class Class) {
	if !c.IsPrompt {
		p.mayBlock.Store(true)
	}
	c.shared.group, c.shared.pipeline, c.shared.resp = p.group, p, c.Response
	p.sent = append(p.sent, c)
	p.link.send(&c.shared, class, c.Request)
}

// complete publishes the calls that are done, up to the first that is not. It is called after the end of each call. A
// request without an answer breaks the pipeline; a refusal does not.
func (p *groupPipeline) complete() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.changed.Broadcast()
	if p.isCompleting {
		return
	}
	p.isCompleting = true
	for len(p.sent) > 0 && p.sent[0].shared.isDone.Load() {
		c := p.sent[0]
		p.sent = slices.Delete(p.sent, 0, 1)
		p.unanswered--
		if !c.shared.isAnswered {
			p.fail(c.shared.err)
		}
		p.changed.Broadcast()
		p.mu.Unlock()
		c.Owner.Complete(c.shared.isAnswered, c.shared.err)
		c.Owner.Publish(p.abandoned, p.group.closed)
		p.mu.Lock()
	}
	p.isCompleting = false
}

// fail ends the pipeline and its unanswered calls, unless it has ended. The caller holds p.mu.
func (p *groupPipeline) fail(err error) {
	if p.err != nil {
		return
	}
	p.err = err
	p.changed.Broadcast()
	for _, c := range p.sent {
		c.shared.fail(err)
	}
}

func (p *groupPipeline) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !isClosed(p.abandoned) {
		close(p.abandoned)
	}
	p.fail(p.group.net.errors.PipelineShutdown)
	return nil
}
