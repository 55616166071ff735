package client

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"sync/atomic"
	"time"
)

// ErrLost is the [context.Cause] of a holder's context if its lock may soon pass to another.
var ErrLost = errors.New("locks: the lock could not be renewed")

// WithLock waits for its turn at a lock, calls work, releases the lock, and returns work's error.
// It waits out an outage of the service, but fails if its own silence has cost it its place.
//
// The context of work ends with ctx, and before the lock can pass to another. Only an operator can
// break that promise, by ending the session, releasing the token, or a restore or recovery. A
// process can still be paused just after a look at its context, so give the token to the resource,
// and let that refuse a lower one than it has seen.
//
// The lock is renewed until work returns, even after its context has ended. If no server answers
// the release, WithLock returns after the TTL, and the lock runs out by itself.
func (c *Client) WithLock(ctx context.Context, name string, work func(ctx context.Context, token uint64) error) error {
	// Any unanswered request may still arrive. Each hold has a session of its own, so such a request
	// cannot take or release the lock later. A repeated opening leaves only an empty session.
	ttl := c.ttl()
	if ttl < time.Second {
		return fmt.Errorf("locks: the TTL is %v, and must be at least a second", ttl)
	}
	query := url.Values{"owner": {c.Owner}, "ttl": {ttl.String()}}
	var opened struct{ ID uint64 }
	if _, err := c.call(ctx, ttl/6, "POST", "/sessions?"+query.Encode(), &opened); err != nil {
		return err
	}
	session := fmt.Sprint("/sessions/", opened.ID)
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), ttl)
		defer cancel()
		_, _ = c.call(ctx, ttl/6, "DELETE", session, new(struct{})) // Or else the session runs out.
	}()

	h := newHold(ctx, ttl)
	defer h.cancel(nil) // The context ends before the release is sent.
	renew := func(ctx context.Context) error {
		sent, err := c.call(ctx, ttl/6, "PUT", session, new(struct{}))
		if err == nil {
			h.extend(sent)
		}
		return err
	}
	var renewals sync.WaitGroup
	defer renewals.Wait()
	renewing, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	renewals.Go(func() {
		for sleep(renewing, ttl/3) {
			if err := renew(renewing); err != nil && renewing.Err() == nil {
				h.cancel(fmt.Errorf("%w: %w", ErrLost, err))
				return
			}
		}
	})

	// A server that waits looks like one that is paused, so ask the next after each TTL. The session
	// keeps its place.
	var lock Lock
	if _, err := c.call(h.Context, ttl, "POST", fmt.Sprintf("/locks/%s?session=%d", url.PathEscape(name), opened.ID), &lock); err != nil {
		return err
	}
	// The answer may be old, and after an outage the last renewal is too.
	if err := renew(h.Context); err != nil {
		return err
	}
	go h.endOnTime()
	return work(h, lock.Token)
}

// A hold is the context of a lock's holder. It ends once the last renewal is too old.
type hold struct {
	context.Context
	cancel  context.CancelCauseFunc
	lasts   time.Duration
	renewed atomic.Pointer[time.Time] // When the last successful renewal was sent.
}

// newHold returns a hold that needs a first call of extend. It gives up a tenth of the ttl, for
// clocks that run at different rates, and for a timer that is late.
func newHold(ctx context.Context, ttl time.Duration) *hold {
	h := &hold{lasts: ttl - ttl/10}
	h.Context, h.cancel = context.WithCancelCause(ctx)
	return h
}

// extend counts from the sending of a renewal, because the service's count can have begun no
// earlier, however late the answer is. If two calls race, the earlier time only shortens the hold.
func (h *hold) extend(sent time.Time) { h.renewed.Store(&sent) }

// check ends the hold if its time is up, and returns the time that is left. It also asks the wall
// clock, because the monotonic one may stand still while the machine is suspended.
func (h *hold) check() time.Duration {
	sent := *h.renewed.Load()
	left := h.lasts - max(time.Since(sent), time.Since(sent.Round(0)))
	if left <= 0 {
		h.cancel(ErrLost)
	}
	return left
}

func (h *hold) endOnTime() {
	for sleep(h.Context, h.check()) {
	}
}

// Err and Done look at the clock, because after a pause of the process the holder may run before
// endOnTime does.
func (h *hold) Err() error { h.check(); return h.Context.Err() }

func (h *hold) Done() <-chan struct{} { h.check(); return h.Context.Done() }
