package rafttest

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// pipelineWindow is how many requests a pipeline accepts before AppendEntries blocks. A request
// counts until its future is sent to the Consumer channel.
const pipelineWindow = 128

// pipeline is a connection for AppendEntries requests. It keeps requests and responses in order. A
// single goroutine, which executes the run method, completes the futures.
type pipeline struct {
	// Immutable.
	endpoint *endpoint
	to       raft.ServerAddress

	// there and home are the streams for requests and for responses, respectively; guarded by the
	// network's lock.
	there, home *stream

	// slots is a semaphore: each request holds a slot until its future is sent on p.finished.
	slots chan struct{}

	sent     chan *pipeAppend // the unanswered requests; buffered for a whole window
	finished chan raft.AppendFuture
	broken   chan struct{} // closed when the pipeline fails or is closed
	closed   chan struct{} // closed by Close
	closing  sync.Once

	mu  sync.Mutex // held while sending, so that a broken pipeline sends nothing
	err error      // why the pipeline broke
}

// pipeAppend is the future of a pipelined request.
type pipeAppend struct {
	*roundTrip
	start time.Time
	args  *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
	timer *time.Timer // breaks the pipeline if the request times out
	done  chan struct{}
	err   error
}

func (a *pipeAppend) Start() time.Time                      { return a.start }
func (a *pipeAppend) Request() *raft.AppendEntriesRequest   { return a.args }
func (a *pipeAppend) Response() *raft.AppendEntriesResponse { return a.resp }

func (a *pipeAppend) Error() error {
	<-a.done
	return a.err
}

func (a *pipeAppend) finish(err error) {
	a.timer.Stop()
	if a.err = err; err != nil {
		*a.resp = raft.AppendEntriesResponse{}
	}
	close(a.done)
}

func (e *endpoint) AppendEntriesPipeline(_ raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	if e.isClosed() {
		return nil, raft.ErrTransportShutdown
	}
	p := &pipeline{
		endpoint: e,
		to:       to,
		there:    &stream{net: e.net},
		home:     &stream{net: e.net},
		slots:    make(chan struct{}, pipelineWindow),
		sent:     make(chan *pipeAppend, pipelineWindow),
		finished: make(chan raft.AppendFuture, pipelineWindow),
		broken:   make(chan struct{}),
		closed:   make(chan struct{}),
	}
	go p.run()
	return p, nil
}

func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	a := &pipeAppend{start: time.Now(), args: args, resp: resp, done: make(chan struct{})}
	select {
	case p.slots <- struct{}{}:
	case <-p.broken:
		return nil, p.failure()
	}
	if p.endpoint.isClosed() {
		return nil, p.fail(raft.ErrTransportShutdown)
	}
	a.roundTrip = newRoundTrip(p.endpoint, p.to, args, p.there, p.home)
	if err := p.endpoint.net.intercepted(a.link, a.request); err != nil {
		return nil, p.fail(err)
	}
	if err := p.send(a); err != nil {
		return nil, err
	}
	return a, nil
}

func (p *pipeline) send(a *pipeAppend) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err != nil {
		return p.err
	}
	a.timer = time.AfterFunc(requestTimeout, func() { p.fail(fmt.Errorf("%s: %w", p.to, errTimeout)) })
	p.sent <- a // never blocks: slots bounds the number of requests
	a.roundTrip.send()
	return nil
}

func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.finished }

// Close ends the pipeline and fails all unanswered requests. Their futures may not appear on the
// Consumer channel.
func (p *pipeline) Close() error {
	p.closing.Do(func() { close(p.closed) })
	p.fail(raft.ErrPipelineShutdown)
	return nil
}

// fail breaks the pipeline with err, unless it is broken already, and returns the first error.
func (p *pipeline) fail(err error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.err == nil {
		p.err = err
		close(p.broken)
	}
	return p.err
}

func (p *pipeline) failure() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.err
}

// run sends each response back through the network. When the response reaches the sender, run
// completes the request's future and passes the future to the consumer. It does all of this in the
// order of the requests.
func (p *pipeline) run() {
	var queue []*pipeAppend // sent and not finished
	answered := 0           // how many requests at the head of queue have a response in flight
	var done []*pipeAppend  // finished, but not yet passed to the consumer
	for {
		var answer, back chan raft.RPCResponse
		if answered < len(queue) {
			answer = queue[answered].answer
		}
		if len(queue) > 0 {
			back = queue[0].back
		}
		var out chan<- raft.AppendFuture
		var first raft.AppendFuture
		if len(done) > 0 {
			out, first = p.finished, done[0]
		}
		select {
		case a := <-p.sent:
			queue = append(queue, a)
		case r := <-answer:
			queue[answered].reply(r)
			answered++
		case r := <-back:
			// If the server is down, the connection error arrives here directly, and nothing
			// arrives on the answer channel.
			queue[0].finish(copyAnswer(r, queue[0].resp))
			done = append(done, queue[0])
			queue, answered = queue[1:], max(answered-1, 0)
		case out <- first:
			done = done[1:]
			<-p.slots
		case <-p.endpoint.closed:
			p.fail(raft.ErrTransportShutdown)
		case <-p.broken:
			p.abort(done, queue)
			return
		}
	}
}

// abort fails all unfinished requests, and passes to the consumer every future that it has not
// received yet.
func (p *pipeline) abort(done, queue []*pipeAppend) {
	for len(p.sent) > 0 { // a broken pipeline accepts no more requests
		queue = append(queue, <-p.sent)
	}
	for _, a := range queue {
		a.finish(p.failure())
	}
	for _, a := range append(done, queue...) {
		select {
		case p.finished <- a:
		case <-p.closed:
		case <-p.endpoint.closed:
		}
	}
}
