package conformance_test

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
	"github.com/hashicorp/raft/testing/rafttest"
)

// halfDuplex is a faulty StreamLayer whose accepted connections allow one Read or Write at a time.
type halfDuplex struct{ raft.StreamLayer }

type halfDuplexConn struct {
	net.Conn
	turn chan struct{}
}

func (h halfDuplex) Accept() (net.Conn, error) {
	conn, err := h.StreamLayer.Accept()
	return halfDuplexConn{conn, make(chan struct{}, 1)}, err
}

func (c halfDuplexConn) Read(b []byte) (int, error)  { return c.inTurn(c.Conn.Read, b) }
func (c halfDuplexConn) Write(b []byte) (int, error) { return c.inTurn(c.Conn.Write, b) }

func (c halfDuplexConn) inTurn(call func([]byte) (int, error), b []byte) (int, error) {
	c.turn <- struct{}{}
	defer func() { <-c.turn }()
	return call(b)
}

func TestCheckTransportFindsAHalfDuplexStreamLayer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network rafttest.StreamNetwork
		s := conformance.TransportSuite(func(n int, timeout time.Duration) (all []raft.Transport, _ error) {
			for i := range n {
				all = append(all, raft.NewNetworkTransport(halfDuplex{network.Listen(fmt.Sprint(conformance.ServerID(i), ":1"))}, 2, timeout, io.Discard))
			}
			return all, nil
		})
		i := slices.IndexFunc(s, func(c conformance.Check[*conformance.Probe]) bool { return c.Name == "EveryField" })
		if got := strings.Join(conformance.Examine(s[i], t.TempDir(), time.Hour).Findings, "\n"); !strings.Contains(got, "timeout") {
			t.Errorf("the check says %q, want a timeout", got)
		}
	})
}
