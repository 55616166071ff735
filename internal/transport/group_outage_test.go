package transport

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/msgpack"
	"github.com/hashicorp/raft/internal/testkit/pipenet"
)

// rollCall is a Protocol whose requests have no content, and whose responses name their sender.
type rollCall struct{ Protocol }

func (rollCall) Describe(req any) Traits          { return req.(Traits) }
func (rollCall) WriteRequest(*bufio.Writer, any)  {}
func (rollCall) HasReason(any) bool               { return false }
func (rollCall) Sender(msg any) (*[]byte, []byte) { return msg.(*[]byte), nil }

func (rollCall) ReadResponse(d *msgpack.Stream, resp any) (string, error) {
	*resp.(*[]byte) = d.BytesUpTo(maxGroupName)
	return "", d.Err()
}

// answerAs returns a connection to a server with this ID, which answers the calls of groups. It is
// behind a multiplexer that waits for eight bytes.
func answerAs(id string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	go func() {
		defer theirs.Close()
		in := bufio.NewReader(theirs)
		d := msgpack.NewStream(in)
		if _, err := in.Peek(8); err != nil || d.Uint8() != GroupsKind {
			return
		}
		_, _ = theirs.Write(msgpack.AppendNil(msgpack.AppendString(nil, "")))
		for {
			number := d.Uint()
			if number == pingNumber && d.Err() == nil {
				continue
			}
			if d.Skip(); d.Err() != nil { // the group's name
				return
			}
			_, _ = theirs.Write(msgpack.AppendString(msgpack.AppendUint(msgpack.AppendUint(nil, number), uint64(callAnswered)), id))
		}
	}()
	return ours, nil
}

func refuse() (net.Conn, error) { return nil, syscall.ECONNREFUSED }

func hangUp() (net.Conn, error) {
	ours, theirs := net.Pipe()
	return ours, theirs.Close()
}

// caller is a transport with one group, which calls the host b. The test decides what a dial does.
type caller struct {
	Network
	net   Transport
	group Group
	host  atomic.Value // a func() (net.Conn, error)
	dials atomic.Int64
}

const callerTimeout = time.Second

func newCaller(t *testing.T, host func() (net.Conn, error), secure *TLS) *caller {
	c := &caller{Network: new(pipenet.Network[string]).Listen("a")}
	c.host.Store(host)
	c.net.Start(Config{
		Network: c, Protocol: rollCall{}, Logger: hclog.NewNullLogger(), Timeout: callerTimeout, TLS: secure,
		Errors: Errors{Shutdown: net.ErrClosed, NoEffect: func(err error) error { return err }}, Resolve: func(_, addr string) string { return addr },
	})
	c.net.SetGroupDialTimeout(30 * time.Second)
	t.Cleanup(func() { c.net.Close() })
	if err := c.group.Open(&c.net, "g", nil); err != nil {
		t.Fatal(err)
	}
	return c
}

func (c *caller) Dial(string, time.Duration) (net.Conn, error) {
	c.dials.Add(1)
	return c.host.Load().(func() (net.Conn, error))()
}

func (c *caller) ask(id string, req Traits) error {
	var from []byte
	_, err := c.group.Call(context.Background(), id, "b", req, &from)
	if err == nil && string(from) != "b" {
		return errOtherServer
	}
	return err
}

func (c *caller) call() error       { return c.ask("b", Traits{}) }
func (c *caller) callAnyone() error { return c.ask("", Traits{Class: Question}) }
func (c *caller) callWithLarge() error {
	return c.ask("b", Traits{Class: Entries, Cost: 2 * bulkRequest})
}

func (c *caller) install() error {
	return c.group.Install("b", "b", nil, new([]byte), strings.NewReader(""), time.Second)
}

// repeat makes each call on a goroutine of its own, again and again for the duration d.
func repeat(d time.Duration, calls ...func() error) {
	var all sync.WaitGroup
	for _, call := range calls {
		all.Go(func() {
			for began := time.Now(); time.Since(began) < d; time.Sleep(7 * time.Millisecond) {
				_ = call()
			}
		})
	}
	all.Wait()
}

// timeOf returns how long a call takes, which must end with the error want.
func timeOf(t *testing.T, call func() error, want error) time.Duration {
	t.Helper()
	began := time.Now()
	if err := call(); !errors.Is(err, want) {
		t.Errorf("a call returns %v, want %v", err, want)
	}
	return time.Since(began)
}

// However a host is unreachable, all kinds of calls together dial it at most 40 times a second.
func TestGroupsShareDials(t *testing.T) {
	for name, tt := range map[string]struct {
		host         func() (net.Conn, error)
		secure       *TLS
		hasSnapshots bool
	}{
		"refused":          {refuse, nil, true},
		"refused far away": {func() (net.Conn, error) { time.Sleep(200 * time.Millisecond); return refuse() }, nil, true},
		"hangs up":         {hangUp, nil, true},
		"no handshake":     {hangUp, &TLS{Config: func() (*tls.Config, error) { return new(tls.Config), nil }}, true},
		// A leader begins no snapshot for a follower that does not answer.
		"another host": {func() (net.Conn, error) { return answerAs("c") }, nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCaller(t, tt.host, tt.secure)
				calls := []func() error{c.call, c.callAnyone, c.callWithLarge}
				repeat(callerTimeout, calls...)
				for i := 0; i < 20 && tt.hasSnapshots; i++ {
					calls = append(calls, c.install)
				}
				c.dials.Store(0)
				began := time.Now()
				repeat(2*time.Second, calls...)
				took := time.Since(began)
				if rate := float64(c.dials.Load()) / took.Seconds(); rate > 40 || took > 3*time.Second {
					t.Errorf("the host is dialed %.0f times a second, and the last call ends after %v", rate, took)
				}
				time.Sleep(time.Second) // the dials end
			})
		})
	}
}

// No call waits at the start of an outage, when a refused dial tells that a leader is gone. Later,
// a call finds a host that has returned within 100 ms.
func TestOutageDelaysLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCaller(t, refuse, nil)
		for range 2 {
			c.host.Store(refuse)
			repeat(callerTimeout/2, func() error {
				if took := timeOf(t, c.call, syscall.ECONNREFUSED); took > 0 {
					t.Errorf("a call at the start of an outage waits for %v", took)
				}
				return nil
			})
			repeat(callerTimeout, c.call)
			timeOf(t, c.call, syscall.ECONNREFUSED)
			c.host.Store(func() (net.Conn, error) { return answerAs("b") })
			var calls sync.WaitGroup
			for _, call := range []func() error{c.call, c.callWithLarge} {
				calls.Go(func() {
					if took := timeOf(t, call, nil); took > 100*time.Millisecond {
						t.Errorf("a host that has returned is found after %v", took)
					}
				})
			}
			calls.Wait()
			c.net.linkTo("b", "b", false).fail(errLinkUnused)
			c.net.linkTo("b", "b", true).fail(errLinkUnused)
		}
	})
}

// Closing a group or the transport ends the wait for the next dial.
func TestCloseDuringOutage(t *testing.T) {
	for _, closer := range []func(*caller) error{
		func(c *caller) error { return c.group.Close() },
		func(c *caller) error { return c.net.Close() },
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCaller(t, refuse, nil)
			repeat(2*callerTimeout, c.call)
			var calls sync.WaitGroup
			for _, call := range []func() error{c.call, c.install} {
				calls.Go(func() { timeOf(t, call, net.ErrClosed) })
			}
			synctest.Wait()
			if took := timeOf(t, func() error { defer calls.Wait(); return closer(c) }, nil); took > 0 {
				t.Errorf("closing takes %v", took)
			}
		})
	}
}

// Nothing is kept about a host that nobody calls any more.
func TestOutageIsForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCaller(t, refuse, nil)
		repeat(2*callerTimeout, c.call, c.callAnyone)
		time.Sleep(outageMemory)
		o := c.net.groups.outages
		o.mu.Lock()
		defer o.mu.Unlock()
		if len(o.of) > 0 {
			t.Errorf("%d outages are still known", len(o.of))
		}
	})
}
