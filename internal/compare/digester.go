// Package compare contains the Raft-independent parts of comparing the servers' state machines. It
// computes one server's digest, collects the digests of all servers, and determines which servers
// have diverged.
package compare

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/phrase"
)

// noncePrefix begins the Extensions of the log entry at which the servers compare their states. A
// random salt follows.
const noncePrefix = "raft-compare/1:"

// NewNonce returns a random nonce that identifies a new comparison of state machines. It goes into
// a log entry's Extensions.
func NewNonce() []byte { return []byte(noncePrefix + rand.Text()) }

// IsNonce reports whether the Extensions of a no-op entry ask for a comparison.
func IsNonce(extensions []byte) bool { return bytes.HasPrefix(extensions, []byte(noncePrefix)) }

// Sum computes the digest of a captured state.
type Sum = func(context.Context) ([]byte, error)

// Digester computes the digests of a state machine. It runs one computation at a time, and keeps
// the latest digest. Begin, Discard and Interrupt must be called on the goroutine that calls the
// state machine. Any goroutine may call the other methods.
type Digester struct {
	Capture func() (scheme string, sum Sum)
	Go      func(func()) // starts a goroutine
	Failed  func(error)  // gets the error of a sum, which an Answer does not quote

	// Lock has the capacity 1, and lets one Digester of a host compute at a time; may be nil.
	Lock chan struct{}

	HasChanged atomic.Bool // a command has been applied since the last capture

	isUnjudged atomic.Bool
	running    atomic.Int32 // the number of digest computations that have not ended

	// last is the most recently started job; it ends last, because each job waits for the previous
	// one.
	last *job

	mu sync.Mutex

	// latest is the job for the last comparison entry applied; nil if no digest was started for
	// that entry, or the state has since been replaced.
	latest *job

	closed bool
}

// job is the computation of one digest.
type job struct {
	nonce  string
	began  time.Time // zero once there is a verdict; guarded by Digester.mu
	cancel context.CancelFunc
	done   chan struct{} // closed when answer is set
	answer Answer
}

// Begin cancels the previous computation, captures the FSM's state, and starts to compute the
// digest of that state. Begin captures nothing if two earlier computations are still running, which
// happens when one ignores its context.
func (d *Digester) Begin(nonce []byte) {
	d.Discard()
	if d.running.Load() > 1 {
		return
	}
	scheme, sum := d.Capture()
	d.HasChanged.Store(false)
	ctx, cancel := context.WithCancel(context.Background())
	before, j := d.last, &job{nonce: string(nonce), began: time.Now(), cancel: cancel, done: make(chan struct{})}
	d.mu.Lock()
	if d.last, d.latest = j, j; d.closed {
		cancel()
	}
	d.mu.Unlock()
	d.running.Add(1)
	d.Go(func() {
		defer close(j.done)
		defer d.running.Add(-1)
		if before != nil {
			<-before.done
		}
		j.answer = d.compute(ctx, j.nonce, scheme, sum)
	})
}

// compute calls sum once no other Raft group on this host is computing a digest. If ctx is
// cancelled, compute calls sum without waiting, so that sum can release the captured state.
func (d *Digester) compute(ctx context.Context, nonce, scheme string, sum Sum) Answer {
	if sum == nil {
		return Answer{Missing: noFunction}
	}
	if d.Lock != nil {
		select {
		case d.Lock <- struct{}{}:
			defer func() { <-d.Lock }()
		case <-ctx.Done():
		}
	}
	digest, err := sum(ctx)
	if err == nil {
		err = ctx.Err() // a canceled sum may have returned an incomplete digest
	}
	if err != nil {
		if ctx.Err() == nil {
			d.Failed(err)
		}
		return Answer{Missing: digestFailed + ": " + phrase.RedactedText(phrase.MarkPrivate(err, ctx.Err()))}
	}
	// Hash the digest, because the FSM's digest may reveal the state and have any length.
	salted := sha256.Sum256(append([]byte(nonce), digest...))
	return Answer{Scheme: scheme, Sum: salted[:]}
}

// Discard cancels and forgets the latest digest. The FSM's state then counts as unchecked until a
// comparison has judged it.
func (d *Digester) Discard() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.latest != nil {
		d.latest.cancel()
	}
	d.latest = nil
	d.isUnjudged.Store(true)
}

// Interrupt cancels and forgets the latest digest, and waits until its computation has ended. It
// does nothing on a nil Digester.
func (d *Digester) Interrupt() {
	if d == nil {
		return
	}
	if d.Discard(); d.last != nil {
		<-d.last.done
	}
}

// Close cancels the running digest computation and any that is started later. It does nothing on a
// nil Digester.
func (d *Digester) Close() {
	if d == nil {
		return
	}
	d.mu.Lock()
	d.closed = true
	d.mu.Unlock()
	d.Discard()
}

// Answer returns this server's digest for the comparison that nonce identifies. The state machine
// must have reached the comparison's log entry. Answer waits for the computation until ctx is done.
func (d *Digester) Answer(ctx context.Context, nonce []byte) Answer {
	d.mu.Lock()
	j := d.latest
	d.mu.Unlock()
	if j == nil || j.nonce != string(nonce) {
		return Answer{Missing: "the server has no digest for that entry: a restart, a snapshot or an election came between, or an earlier digest hangs"}
	}
	select {
	case <-j.done:
		return j.answer
	case <-ctx.Done():
		return Answer{Missing: digestRuns, Wait: ForDigest}
	}
}

// Judged records that the comparison identified by nonce has a verdict. It reports whether the
// latest digest belongs to that comparison.
func (d *Digester) Judged(nonce []byte) bool {
	if d == nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	isLatest := d.latest != nil && d.latest.nonce == string(nonce)
	if isLatest {
		d.latest.cancel() // nobody will ask for a digest that is still being computed
		d.latest.began = time.Time{}
		d.isUnjudged.Store(false)
	}
	return isLatest
}

// IsUnjudged reports whether the FSM's state still awaits the verdict of a comparison with the
// other servers. It is false for a nil Digester.
func (d *Digester) IsUnjudged() bool { return d != nil && d.isUnjudged.Load() }

// AskAgain makes the state await another verdict.
func (d *Digester) AskAgain() { d.isUnjudged.Store(true) }

// Age returns how long the comparison of the latest digest has been running. It is 0 if that has a
// verdict, and for a nil Digester.
func (d *Digester) Age() time.Duration {
	if d == nil {
		return 0
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.latest == nil || d.latest.began.IsZero() {
		return 0
	}
	return max(time.Since(d.latest.began), 1)
}
