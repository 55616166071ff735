package raft

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/certs"
	"github.com/hashicorp/raft/internal/pipenet"
	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/internal/transport"
	"github.com/hashicorp/raft/internal/writequeue"
)

// sharedPair is a pair of transports in virtual time, at the addresses "a" and "b", with a timeout
// of one second.
type sharedPair struct {
	*testing.T
	network *pipenet.Network[ServerAddress]
	a, b    *NetworkTransport
	names   map[*GroupTransport]string
}

func withSharedPair(t *testing.T, isSecure bool, test func(*sharedPair)) {
	race.Synctest(t, func(t *testing.T) {
		p := &sharedPair{T: t, network: &pipenet.Network[ServerAddress]{Buffered: true}, names: map[*GroupTransport]string{}}
		authority, err := certs.NewAuthority("test")
		must(t, err)
		listen := func(name string) *NetworkTransport {
			config := &NetworkTransportConfig{Stream: p.network.Listen(ServerAddress(name)), Timeout: time.Second, Logger: nullLogger}
			if isSecure {
				config.TLS = &TransportTLS{Config: func() (*tls.Config, error) { return authority.Config(name) }, AllowPlain: name == "a"}
			}
			n := NewNetworkTransportWithConfig(config)
			t.Cleanup(func() { n.Close() })
			return n
		}
		p.a, p.b = listen("a"), listen("b")
		test(p)
	})
}

// group opens a group on both transports. The receiver answers heartbeats with the length of the
// group's name as its term, so that tests can tell which group answered.
func (p *sharedPair) group(name string) (sender, receiver *GroupTransport) {
	sender, err := p.a.Group(name)
	must(p, err)
	p.names[sender] = name
	receiver, err = p.b.Group(name)
	must(p, err)
	receiver.SetHeartbeatHandler(func(rpc RPC) { rpc.Respond(&AppendEntriesResponse{Term: uint64(len(name))}, nil) })
	return sender, receiver
}

// beat sends a heartbeat with the given sender ID to server b.
func (p *sharedPair) beat(g *GroupTransport, from string) error {
	var resp AppendEntriesResponse
	err := g.AppendEntries("b", "b", &AppendEntriesRequest{RPCHeader: RPCHeader{ID: []byte(from), Addr: []byte("a")}, Term: 1}, &resp)
	if err == nil && resp.Term != uint64(len(p.names[g])) {
		p.Errorf("the heartbeat of %q has the answer of another group: %+v", p.names[g], resp)
	}
	return err
}

func (p *sharedPair) connections() int {
	synctest.Wait()
	return p.b.core.Stats().Accepted
}

func entryRequest(term uint64, size int) *AppendEntriesRequest {
	return &AppendEntriesRequest{Term: term, Entries: []*Log{{Data: make([]byte, size)}}}
}

func TestGroupsShareAConnection(t *testing.T) {
	withSharedPair(t, false, func(p *sharedPair) {
		var losses atomic.Int32
		for i := range 10 {
			sender, receiver := p.group(strings.Repeat("g", i))
			receiver.SetConnectionLossHandler(func(ServerID) { losses.Add(1) })
			must(p, p.beat(sender, "a"))
		}
		if _, err := p.a.Group("g"); err == nil || p.connections() != 1 {
			p.Errorf("got %d connections, want 1; opening a group twice returned %v, want an error", p.connections(), err)
		}
		time.Sleep(time.Minute)
		if p.connections() != 0 || losses.Load() != 10 {
			p.Errorf("%d unused connections are left, and %d groups know of the loss", p.connections(), losses.Load())
		}
	})
}

// A group that does not read its requests holds a bounded amount of memory, and delays neither
// heartbeats nor other groups.
func TestHungGroupIsBounded(t *testing.T) {
	withSharedPair(t, false, func(p *sharedPair) {
		hung, _ := p.group("hung")
		other, receiver := p.group("other")
		var busy atomic.Int32
		for range 20 {
			go func() {
				err := hung.AppendEntries("b", "b", entryRequest(1, 1<<20), new(AppendEntriesResponse))
				if errors.Is(err, transport.ErrGroupBusy) && errors.Is(err, ErrNoEffect) {
					busy.Add(1)
				}
			}()
		}
		if synctest.Wait(); busy.Load() != 20-writequeue.MaxUnansweredBytes>>20 {
			p.Errorf("%d of 20 requests of 1 MiB were refused", busy.Load())
		}
		go func() { rpc := <-receiver.Consumer(); rpc.Respond(nil, nil) }()
		must(p, errors.Join(p.beat(hung, "a"), other.AppendEntries("b", "b", entryRequest(1, 1<<20), new(AppendEntriesResponse))))
	})
}

// An RPC over a GroupTransport fails with ErrNoEffect only if the request certainly did not arrive.
func TestGroupCallOutcomes(t *testing.T) {
	withSharedPair(t, false, func(p *sharedPair) {
		g, receiver := p.group("g")
		forward := func(to ServerAddress) error {
			ctx, cancel := context.WithTimeout(p.Context(), time.Minute)
			defer cancel()
			return g.Forward(ctx, "", to, new(ForwardRequest), new(ForwardResponse))
		}
		if err := forward("b"); err != context.DeadlineExceeded {
			p.Errorf("a request that has arrived, on a connection that answers pings: %v", err)
		}
		time.AfterFunc(time.Second, func() { receiver.Close() })
		if err := forward("b"); err == nil || errors.Is(err, ErrNoEffect) {
			p.Errorf("a request whose group closes: %v", err)
		}
		for _, to := range []ServerAddress{"b", "nobody"} {
			if err := forward(to); !errors.Is(err, ErrNoEffect) || !errors.Is(err, syscall.ECONNREFUSED) {
				p.Errorf("a request to %s, which does not have the group, returned %v", to, err)
			}
		}
		old := p.network.Listen("old")
		go func() {
			conn, _ := old.Accept()
			conn.Read(make([]byte, 1))
			conn.Close()
		}()
		if err := forward("old"); !errors.Is(err, transport.ErrNoGroups) || errors.Is(err, io.EOF) {
			p.Errorf("a request to a server that hangs up: %v", err)
		}
	})
}

func TestGroupPipelineKeepsOrderAcrossConnections(t *testing.T) {
	withSharedPair(t, false, func(p *sharedPair) {
		g, receiver := p.group("g")
		pipe, err := g.AppendEntriesPipeline("b", "b")
		must(p, err)
		defer pipe.Close()
		sizes := []int{1, 1, 1 << 20, 1, 1 << 20, 1}
		go func() {
			for i, size := range sizes {
				pipe.AppendEntries(entryRequest(uint64(i), size), new(AppendEntriesResponse))
			}
		}()
		for i := range sizes {
			synctest.Wait()
			rpc := <-receiver.Consumer()
			if term := rpc.Command.(*AppendEntriesRequest).Term; term != uint64(i) || p.connections() != 1+min(1, i/2) {
				p.Fatalf("request %d has arrived as number %d, with %d connections", term, i, p.connections())
			}
			rpc.Respond(nil, nil)
			must(p, (<-pipe.Consumer()).Error())
		}
	})
}

// An idle connection is closed without breaking the pipeline that uses it.
func TestUnusedLinkFailsNoCall(t *testing.T) {
	withSharedPair(t, false, func(p *sharedPair) {
		g, _ := p.group("g")
		pipe, err := g.AppendEntriesPipeline("b", "b")
		must(p, err)
		defer pipe.Close()
		for range 2 {
			_, err := pipe.AppendEntries(&AppendEntriesRequest{RPCHeader: RPCHeader{Addr: []byte("a")}, Term: 1}, new(AppendEntriesResponse))
			must(p, err)
			must(p, (<-pipe.Consumer()).Error())
			if time.Sleep(3500 * time.Millisecond); p.connections() != 0 {
				p.Fatal("an unused connection stays open")
			}
		}
	})
}

// A connection for large requests that has silently died is closed, even while new requests are
// still being written to it.
func TestDeadBulkLinkIsGivenUp(t *testing.T) {
	withSharedPair(t, false, func(p *sharedPair) {
		listener := p.network.Listen("deaf")
		defer listener.Close()
		closed := make(chan struct{})
		go func() {
			defer close(closed)
			if c, err := listener.Accept(); err == nil {
				defer c.Close()
				w := bufio.NewWriter(c)
				_ = errors.Join(writeResponse(w, RPCResponse{}), w.Flush())
				_, _ = io.Copy(io.Discard, c)
			}
		}()
		g, _ := p.group("g")
		for range 10 {
			go g.AppendEntries("", "deaf", entryRequest(1, 64<<10), new(AppendEntriesResponse))
			time.Sleep(300 * time.Millisecond)
		}
		if !isClosed(closed) {
			p.Error("after three timeouts without an answer the connection is still in use")
		}
	})
}

// With TLS, a connection that groups share accepts a request only if the sender is the server named
// in the peer's certificate (R29). A transport that allows both plain TCP and TLS switches to TLS
// when the peer requires it.
func TestGroupSenderIsCertified(t *testing.T) {
	withSharedPair(t, true, func(p *sharedPair) {
		g, _ := p.group("g")
		must(p, p.beat(g, "a"))
		if err := p.beat(g, "c"); err == nil {
			p.Error("a heartbeat in the name of another server was answered")
		}
	})
}

// No input on a connection for groups crashes the server or leaves a goroutine behind (R17).
func FuzzGroupServer(f *testing.F) {
	f.Add([]byte{0})
	f.Add([]byte("\x01\xa1g\x00\x80\x02\xa1x\x01\x80"))
	f.Add([]byte("\x01\xa1g\x02\x81\xa4Size\x02ab"))
	f.Add([]byte("\x01\xa0\x05\x83\xa2ID\xa1a\xa4Kind\x0d\xa8Commands\x91\xa5\x01\x01\x00\x01g"))
	f.Fuzz(func(t *testing.T, input []byte) {
		withSharedPair(t, false, func(p *sharedPair) {
			g, _ := p.group("g")
			_, hosts := p.group("")
			coordinator, err := NewCoordinator("b", hosts, time.Second)
			must(p, err)
			defer coordinator.Close()
			conn, err := p.network.Listen("c").Dial("b", 0)
			must(p, err)
			defer conn.Close()
			go conn.Write(append([]byte{transport.GroupsKind}, input...))
			synctest.Wait()
			must(p, p.beat(g, "a"))
		})
	})
}
