package transport

import (
	"errors"
	"time"
)

// LoopbackInFlight is the maximum number of unanswered requests in a pipeline.
const LoopbackInFlight = 16

// ErrCommandTimeout reports that the peer has not answered a request in time.
var ErrCommandTimeout = errors.New("command timed out")

var errEnqueueTimeout = errors.New("command enqueue timeout")

// LoopbackPipeline sends requests of type Req over a link without waiting for their responses, of type
// Resp. Each request has a future of type F, and the pipeline's goroutine completes the futures in
// order.
type LoopbackPipeline[Req, Resp, F any] struct {
	// Immutable.
	link      *LoopbackLink
	requests  chan<- Req // the peer's queue of incoming requests
	timeout   time.Duration
	errClosed error
	complete  func(F, Resp, error)

	slots chan struct{} // semaphore that limits the number of unanswered requests

	// sent holds the requests that await their responses, in order; sending never blocks.
	sent chan pending[Resp, F]

	finished chan F

	end PipelineEnd
}

// pending is a request that has been sent and not answered.
type pending[Resp, F any] struct {
	future F
	answer <-chan Resp
}

// NewLoopbackPipeline starts a pipeline to a peer; the channel requests is the peer's queue of incoming
// requests. The pipeline fails with errClosed when it is closed or the link is cut. It calls
// complete once for each future, with the response or with the error that has ended the pipeline.
func NewLoopbackPipeline[Req, Resp, F any](link *LoopbackLink, requests chan<- Req, timeout time.Duration, errClosed error,
	complete func(F, Resp, error)) *LoopbackPipeline[Req, Resp, F] {
	p := &LoopbackPipeline[Req, Resp, F]{
		link: link, requests: requests, timeout: timeout, errClosed: errClosed, complete: complete,
		slots:    make(chan struct{}, LoopbackInFlight),
		sent:     make(chan pending[Resp, F], LoopbackInFlight),
		finished: make(chan F, LoopbackInFlight),
		end:      NewPipelineEnd(),
	}
	go p.readLoop()
	return p
}

// Reserve waits until the pipeline has room for another request. It must precede each Send.
func (p *LoopbackPipeline[Req, Resp, F]) Reserve() error {
	select {
	case p.slots <- struct{}{}:
	case <-p.end.Broken:
	}
	return p.end.Failure()
}

// Send delivers a request, whose response will arrive on the channel answer. If handler is nil, the
// request goes into the peer's queue. Otherwise Send calls handler with the request on a new
// goroutine.
func (p *LoopbackPipeline[Req, Resp, F]) Send(req Req, handler func(Req), answer <-chan Resp, future F) error {
	if handler != nil {
		go handler(req)
	} else if err := p.enqueue(req); err != nil {
		return err
	}
	return p.end.WhileOpen(func() { p.sent <- pending[Resp, F]{future, answer} })
}

// enqueue puts a request into the peer's queue, waiting up to the timeout if the queue is full.
func (p *LoopbackPipeline[Req, Resp, F]) enqueue(req Req) error {
	select {
	case p.requests <- req:
		return nil
	default:
	}
	timer := time.NewTimer(p.timeout)
	defer timer.Stop()
	select {
	case p.requests <- req:
		return nil
	case <-p.end.Broken:
		return p.end.Failure()
	case <-timer.C:
		p.end.Fail(errEnqueueTimeout)
		return errEnqueueTimeout
	}
}

// Consumer returns the channel of completed futures.
func (p *LoopbackPipeline[Req, Resp, F]) Consumer() <-chan F { return p.finished }

// Close fails all unanswered requests and ends the pipeline. Their futures are not guaranteed to
// appear on Consumer.
func (p *LoopbackPipeline[Req, Resp, F]) Close() error {
	p.end.Abandon()
	p.end.Fail(p.errClosed)
	return nil
}

// readLoop completes the requests in the order sent. When the pipeline ends it fails the remaining
// ones.
func (p *LoopbackPipeline[Req, Resp, F]) readLoop() {
	for {
		select {
		case a := <-p.sent:
			p.receive(a)
			continue
		case <-p.link.Cut:
			p.end.Fail(p.errClosed)
		case <-p.end.Broken:
		}
		select {
		case a := <-p.sent:
			p.receive(a)
		default:
			return // the queue is drained, and an ended pipeline accepts no new requests
		}
	}
}

// receive completes a request's future with the response or an error, and passes the future to
// Consumer.
func (p *LoopbackPipeline[Req, Resp, F]) receive(a pending[Resp, F]) {
	p.await(a)
	<-p.slots
	select {
	case p.finished <- a.future:
		return
	default:
	}
	select {
	case p.finished <- a.future:
	case <-p.end.Abandoned:
	case <-p.link.Cut:
	}
}

func (p *LoopbackPipeline[Req, Resp, F]) await(a pending[Resp, F]) {
	timer := time.NewTimer(p.timeout)
	defer timer.Stop()
	select {
	case got := <-a.answer:
		p.complete(a.future, got, nil)
		return
	case <-p.link.Cut:
		p.end.Fail(p.errClosed)
	case <-p.end.Broken:
	case <-timer.C:
		p.end.Fail(ErrCommandTimeout)
	}
	var none Resp
	p.complete(a.future, none, p.end.Failure())
}
