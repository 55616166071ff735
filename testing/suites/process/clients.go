package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

// clients is a set of clients and the history of their operations. Each client runs one operation
// at a time, and keeps using the same node until an operation on that node fails.
type clients struct {
	nodes []*node
	now   func() time.Duration // the driver's clock
	http  *http.Client
	keys  keys
	gate  sync.RWMutex // read-locked while an operation is pending
	group sync.WaitGroup

	mu      sync.Mutex
	history []op
	puts    int
	wrong   suite.Findings
}

const (
	// attemptTimeout is how long a client waits for an answer. It is longer than a node stays
	// suspended, so that clients are still waiting for their answers when the node resumes.
	attemptTimeout = 6 * time.Second
	// pace is a client's average pause between two operations, and pauseAfterFailure is the
	// pause after a failed one.
	pace              = 6 * time.Millisecond
	pauseAfterFailure = 40 * time.Millisecond
	// driverClient is the client number of the driver's own operations.
	driverClient = 0
)

func newClients(nodes []*node, now func() time.Duration) *clients {
	return &clients{nodes: nodes, now: now,
		http: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 32}}}
}

// start starts n clients, which run until ctx ends. Call the method wait to wait until they have
// exited.
func (c *clients) start(ctx context.Context, n int, seed uint64) {
	for i := range n {
		rng := rand.New(rand.NewPCG(seed, uint64(i)+1))
		c.group.Go(func() { c.run(ctx, i+1, rng) })
	}
}

func (c *clients) wait() { c.group.Wait() }

// pause stops the clients from sending, and returns once no operation is pending. resume lets
// them continue.
func (c *clients) pause()  { c.gate.Lock() }
func (c *clients) resume() { c.gate.Unlock() }

func (c *clients) run(ctx context.Context, client int, rng *rand.Rand) {
	n := c.nodes[client%len(c.nodes)]
	for ctx.Err() == nil {
		o := op{Client: client, Key: c.keys.take(rng.IntN(slots)), Kind: get}
		switch dice := rng.IntN(100); {
		case dice < 45:
			o.Kind, o.Value = put, c.value(size(rng))
		case dice < 52:
			o.Kind = remove
		}
		c.gate.RLock()
		o = c.do(n, o)
		c.gate.RUnlock()
		rest := pace
		if o.Outcome != done {
			n, rest = c.nodes[rng.IntN(len(c.nodes))], pauseAfterFailure
		}
		child.Sleep(ctx, rest/2+time.Duration(rng.Int64N(int64(rest))))
	}
}

// size returns a random size for a value. Most sizes are small; some are larger than a network
// buffer.
func size(rng *rand.Rand) int {
	if rng.IntN(100) == 0 {
		return rng.IntN(100 << 10)
	}
	return 20 + rng.IntN(200)
}

// value returns a unique value of the form "SERIAL/SIZE". SIZE is the number of padding bytes that
// the HTTP body will have.
func (c *clients) value(size int) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.puts++
	return fmt.Sprintf("%d/%d", c.puts, size)
}

// body returns the HTTP body for a value of the form "SERIAL/SIZE": the value, a newline, and SIZE
// bytes of padding.
func body(value string) string {
	_, size, _ := strings.Cut(value, "/")
	n, err := strconv.Atoi(size)
	if err != nil {
		return value
	}
	return value + "\n" + strings.Repeat("x", n)
}

// unbody is the inverse of the function named body: it extracts the value from an HTTP body.
func unbody(b string) (value string, ok bool) {
	value, _, _ = strings.Cut(b, "\n")
	return value, b == body(value)
}

// do sends an operation to node n and records its outcome.
func (c *clients) do(n *node, o op) op {
	o = c.attempt(n, o)
	c.record(o)
	if o.Kind == remove && o.Outcome == unknown {
		c.keys.openDelete(o.Key)
	}
	return o
}

// attempt sends an operation to node n. It waits for the answer even if the run ends, because
// the history needs the outcome.
func (c *clients) attempt(n *node, o op) op {
	o.Node, o.Start = n.id, c.now()
	err := c.ask(n, &o)
	o.End = c.now()
	if err != nil {
		o.Error = err.Error()
	}
	if errors.Is(err, errWrong) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.wrong.Add("%v", o)
	}
	return o
}

// record appends operations to the history.
func (c *clients) record(ops ...op) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.history = append(c.history, ops...)
}

// errWrong marks an answer that violates the service's API.
var errWrong = errors.New("wrong answer")

// ask sends a request and sets the operation's outcome. The error says why the operation did
// not succeed.
func (c *clients) ask(n *node, o *op) error {
	o.Outcome = unknown
	ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
	defer cancel()
	req, err := o.request(ctx, n)
	if err != nil {
		return err
	}
	resp, err := c.http.Do(req)
	if dial, ok := errors.AsType[*net.OpError](err); ok && dial.Op == "dial" {
		o.Outcome = refused // nothing was sent
		return err
	} else if err != nil {
		return err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	o.Index, _ = strconv.ParseUint(resp.Header.Get("Kv-Index"), 10, 64)
	return o.understand(resp.StatusCode, text)
}

func (o *op) request(ctx context.Context, n *node) (*http.Request, error) {
	u := url.URL{Scheme: "http", Host: n.http, Path: "/kv/" + o.Key}
	switch o.Kind {
	case put:
		return http.NewRequestWithContext(ctx, http.MethodPut, u.String(), strings.NewReader(body(o.Value)))
	case remove:
		return http.NewRequestWithContext(ctx, http.MethodDelete, u.String(), nil)
	case look:
		u.RawQuery = "consistency=stale"
	}
	return http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
}

// understand sets the operation's outcome and value from an HTTP answer, according to the
// service's documentation.
func (o *op) understand(status int, text []byte) error {
	switch {
	case o.writes() && status == http.StatusNoContent:
		o.Outcome = done
	case !o.writes() && status == http.StatusNotFound:
		o.Outcome, o.Value = done, ""
	case !o.writes() && status == http.StatusOK:
		value, ok := unbody(string(text))
		if !ok {
			return fmt.Errorf("%w: the value is garbled: %q and %d bytes", errWrong, value, len(text))
		}
		o.Outcome, o.Value = done, value
	case status == http.StatusServiceUnavailable:
		var problem struct{ Error, Outcome string }
		if err := json.Unmarshal(text, &problem); err != nil {
			return fmt.Errorf("%w: %d, %w", errWrong, status, err)
		}
		if problem.Outcome == "none" {
			o.Outcome = refused
		}
		return errors.New(problem.Error)
	default:
		return fmt.Errorf("%w: %d %s", errWrong, status, bytes.TrimSpace(text))
	}
	return nil
}

// snapshot returns the history so far, and an error that lists any invalid answers that the clients
// have received.
func (c *clients) snapshot() (history []op, wrong error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.history[:len(c.history):len(c.history)], c.wrong.Err()
}

// keys holds the keys that the clients currently use. Overlapping operations on the same key slow
// down the linearizability check. A key is therefore replaced by a new one after maxTaken
// operations, or after maxUnknown deletions whose outcome is unknown. The zero value is ready to
// use.
type keys struct {
	mu    sync.Mutex
	inUse [slots]keyUse
}

type keyUse struct{ generation, taken, open int }

const (
	slots      = 6
	maxTaken   = 150
	maxUnknown = 4
)

// take returns the key that is currently at the given position in the set, and counts one use of
// that key.
func (k *keys) take(slot int) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	use := &k.inUse[slot]
	if use.taken == maxTaken || use.open == maxUnknown {
		*use = keyUse{generation: use.generation + 1}
	}
	use.taken++
	return keyName(slot, use.generation)
}

func keyName(slot, generation int) string { return fmt.Sprintf("k%d.%d", slot, generation) }

// openDelete records that a deletion of the key has ended with an unknown outcome.
func (k *keys) openDelete(key string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for slot := range k.inUse {
		if use := &k.inUse[slot]; keyName(slot, use.generation) == key {
			use.open++
		}
	}
}
