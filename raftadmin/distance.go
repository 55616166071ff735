package raftadmin

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
)

// This file extends the waits for a status when servers are far away. Only a measured round trip
// does so, and not a raised timeout, so a silent server delays a report on nearby ones no further.
//
// The wait grows with the longest round trip to a live server, up to round trips of a second. A
// host that has described its first 50 groups gets ten seconds for each further 500. By URL, the
// whole report must arrive within 35 s. A status can also take longer than two seconds if the URL
// of a missing member accepts the connection, and then is slow.

const (
	// clientTrips is how many round trips raftctl needs for a report. It makes three requests in a
	// row: for the kind of server, to a named server, and to the members that this one lists. Each
	// may need a dial, a handshake of up to two round trips, and the greeting of a host.
	clientTrips = 14

	// handlerTrips is the same for a handler, which knows the members, and needs one such request.
	handlerTrips = 5

	// maxRoundTrip caps a measurement, which may include a lost packet or the pause of a process.
	maxRoundTrip = time.Second
)

// distance is the longest round trip that was measured to a live server. It is safe for concurrent
// use.
type distance struct {
	trips time.Duration // how many round trips a wait allows for

	mu        sync.Mutex
	roundTrip time.Duration
}

func (d *distance) note(roundTrip time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.roundTrip = max(d.roundTrip, min(roundTrip, maxRoundTrip))
}

// noteMembers takes the round trips that a leader reports.
func (d *distance) noteMembers(members []raft.Member) {
	for _, m := range members {
		if isReachedByLeader(m.Replication) {
			d.note(m.Replication.RoundTrip.Duration)
		}
	}
}

// dial opens a connection with custom, or over TCP if that is nil. After the lookup of the name, a
// dial that succeeds has taken one round trip, or at least a second if it has lost a packet.
func (d *distance) dial(ctx context.Context, custom dialFunc, address string, timeout time.Duration) (conn net.Conn, err error) {
	began := time.Now()
	var lookup atomic.Int64 // the time before the last attempt to connect
	if custom != nil {
		conn, err = custom(raft.ServerAddress(address), timeout)
	} else {
		connecting := func(string, string, syscall.RawConn) error { lookup.Store(int64(time.Since(began))); return nil }
		conn, err = (&net.Dialer{Timeout: timeout, Control: connecting}).DialContext(ctx, "tcp", address)
	}
	if took := time.Since(began) - time.Duration(lookup.Load()); err == nil && took < maxRoundTrip {
		d.note(took)
	}
	return conn, err
}

// extend returns the timeout, or the time that a report needs at this distance if that is longer.
// Two servers in a row may check their certificates before they answer.
func (d *distance) extend(timeout time.Duration) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return max(timeout, d.trips*d.roundTrip+2*attest.Patience)
}

// withTimeout is like [context.WithTimeout], but extends the timeout, also by later measurements.
func (d *distance) withTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	return withGrowingTimeout(parent, func() time.Duration { return d.extend(timeout) })
}

// withGrowingTimeout is like [context.WithTimeout], but asks for the timeout again when it is over.
func withGrowingTimeout(parent context.Context, timeout func() time.Duration) (context.Context, context.CancelFunc) {
	began := time.Now()
	ending, end := context.WithCancelCause(parent)
	go func() {
		for left := timeout() - time.Since(began); left > 0; left = timeout() - time.Since(began) {
			select {
			case <-time.After(left):
			case <-ending.Done():
				return
			}
		}
		end(context.DeadlineExceeded)
	}()
	return growingContext{context.WithoutCancel(parent), ending}, func() { end(nil) }
}

// growingContext has the cause of its end as its error, and so have the contexts that derive from
// it. A request thus fails with a timeout, not with a cancellation.
type growingContext struct {
	context.Context
	ending context.Context
}

func (c growingContext) Done() <-chan struct{} { return c.ending.Done() }
func (c growingContext) Err() error            { return context.Cause(c.ending) }
