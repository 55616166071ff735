package transport

import (
	"slices"
	"sync"
	"sync/atomic"
)

// groupPipeline sends one group's AppendEntries requests over the shared connections without
// waiting for the responses, and completes them in the order sent. It has no goroutine.
type groupPipeline struct {
	group    *Group
	id, addr string

	// mayBlock is true after sending a call whose Owner.Publish may block (see Call.IsPrompt).
	mayBlock atomic.Bool

	mu      sync.Mutex
	changed sync.Cond // signaled when a call is done, or the pipeline has ended
	sent    []*Call   // the calls that are not completed yet

	// unanswered holds the number of calls in sent that are not extra, plus the slots that Reserve
	// has granted for further calls.
	unanswered int

	link         *groupLink // the connection of the latest request; nil before the first
	isCompleting bool       // a goroutine is running the method complete
	err          error      // the error that ended the pipeline
	abandoned    chan struct{}
}

// Pipeline opens a pipeline over the shared connections. The caller must not reuse the Response of
// a Call that has failed: the connection's read loop may still be decoding a late response into it.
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

// Send sends a request over either the ordinary connection or the connection for large requests.
// Requests on different connections could overtake each other, so the pipeline switches connections
// only when the previous request has been answered. For a large request, Send waits until it can
// switch.
func (p *groupPipeline) Send(c *Call) error {
	traits := p.group.net.protocol.Describe(c.Request)
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.isWaiting() && traits.isBulk() && !p.link.isBulk {
		p.changed.Wait()
	}
	if p.err == nil && !p.isWaiting() {
		// Unlock, because linkTo calls the service's ServerAddressProvider, which may block.
		p.mu.Unlock()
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
	isFull := !c.IsExtra && p.unanswered == p.group.net.inFlight
	if p.err != nil || isFull || traits.isBulk() || p.link == nil || p.link.isBulk || isClosed(p.link.dead) {
		return false
	}
	if !c.IsExtra {
		p.unanswered++
	}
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

// complete passes finished calls to their owners in the order sent, and stops at the first
// unfinished call. It runs whenever a call ends. A request that got no response breaks the
// pipeline; an error response from the peer does not.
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
		if !c.IsExtra {
			p.unanswered--
		}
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

// fail ends the pipeline and fails its unanswered calls with err, unless the pipeline has already
// ended. The caller holds p.mu.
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
