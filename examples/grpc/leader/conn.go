// Package leader supports gRPC services in which only one server, the leader, answers calls.
// Clients use [Conn], and servers use [Redirect].
package leader

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

const (
	// attemptTimeout limits one attempt, so that a hung server does not use up the caller's
	// deadline.
	attemptTimeout = 2 * time.Second

	// shortestPause is the backoff after the first attempt; it doubles with each attempt.
	shortestPause = 20 * time.Millisecond

	longestPause = time.Second
)

// ErrOutcomeUnknown means that a call may have taken effect, or may still take effect later. To
// find out, make the same call again, with the same ID in the request.
var ErrOutcomeUnknown = errors.New("outcome unknown")

// A Conn sends calls to the leader, whichever server that is at the time. Generated clients take it
// in place of a [grpc.ClientConn]. Its methods may be called from several goroutines at once.
type Conn struct {
	options []grpc.DialOption
	servers []string

	mu     sync.Mutex
	leader string // the leader's address or, if no leader is known, the server to try next
	conns  map[string]*grpc.ClientConn
}

var _ grpc.ClientConnInterface = (*Conn)(nil)

// NewConn returns a Conn to the cluster that the servers belong to; the list need not be complete.
// It does not connect yet. The options are passed to [grpc.NewClient].
func NewConn(servers []string, options ...grpc.DialOption) *Conn {
	// Shorten the backoff for reconnecting, which by default grows to two minutes.
	retry := grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: attemptTimeout}
	retry.Backoff.BaseDelay, retry.Backoff.MaxDelay = shortestPause, longestPause
	// Keepalive pings detect a silently broken connection within seconds; TCP alone would take a
	// quarter of an hour.
	alive := keepalive.ClientParameters{Time: 10 * time.Second, Timeout: attemptTimeout}
	own := []grpc.DialOption{grpc.WithConnectParams(retry), grpc.WithKeepaliveParams(alive)}
	return &Conn{
		options: append(own, options...),
		servers: servers,
		leader:  servers[0],
		conns:   map[string]*grpc.ClientConn{},
	}
}

// Invoke makes a call, and retries it until a leader has answered or ctx ends. The service must
// therefore recognize a repeated request by an ID in the request, and ctx should have a deadline.
//
// Invoke returns the leader's answer, even if it is an error. If ctx ends first, the error wraps
// [ErrOutcomeUnknown], unless it is certain that the call has had no effect and will have none.
func (c *Conn) Invoke(ctx context.Context, method string, request, answer any, options ...grpc.CallOption) error {
	unknown := false
	for pause := shortestPause; ; pause = min(2*pause, longestPause) {
		server, conn, err := c.connect()
		if err != nil {
			return err
		}
		var reached peer.Peer // stays empty if there was no connection to send the request over
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err = conn.Invoke(attempt, method, request, answer, append(options, grpc.Peer(&reached))...)
		cancel()
		if err == nil || ctx.Err() == nil && !isTemporary(err) {
			return err
		}
		leader, refused := redirected(err)
		unknown = unknown || reached.Addr != nil && !refused
		c.leave(server, leader)

		select {
		case <-time.After(rand.N(pause)):
			// Random jitter keeps clients that failed together from retrying together.
		case <-ctx.Done():
			if unknown {
				return fmt.Errorf("%w: %w, last error: %w", ErrOutcomeUnknown, ctx.Err(), err)
			}
			return fmt.Errorf("the call had no effect: %w, last error: %w", ctx.Err(), err)
		}
	}
}

// isTemporary reports whether a retry, perhaps at another server, may succeed.
func isTemporary(err error) bool {
	code := status.Code(err)
	return code == codes.Unavailable || code == codes.DeadlineExceeded
}

// connect returns the server to ask and a connection to it.
func (c *Conn) connect() (server string, conn *grpc.ClientConn, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conns[c.leader] == nil {
		if conn, err = grpc.NewClient(c.leader, c.options...); err != nil {
			return "", nil, err
		}
		c.conns[c.leader] = conn
	}
	return c.leader, c.conns[c.leader], nil
}

// leave switches away from a server that has failed: to the leader that the server has named, or
// else to the next server in the list.
func (c *Conn) leave(server, leader string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.leader != server: // a concurrent call has already switched to another server
	case leader != "":
		c.leader = leader
	default:
		c.leader = c.servers[(slices.Index(c.servers, server)+1)%len(c.servers)]
	}
}

// NewStream always fails, because a stream can't be retried on another server.
func (c *Conn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, status.Error(codes.Unimplemented, "a leader.Conn does not support streams")
}

// Close closes all connections. Calls in progress fail.
func (c *Conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var errs []error
	for _, conn := range c.conns {
		errs = append(errs, conn.Close())
	}
	return errors.Join(errs...)
}
