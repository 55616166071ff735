package fleet

import (
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// A network adds partitions and delays to a StreamNetwork.
type network struct {
	rafttest.StreamNetwork
	sides syncMap[string, int] // The sides -1 and 1 cannot reach each other. The side 0 reaches both.
	links sync.Map             // The set of open links.
}

func (n *network) listen(address string) raft.StreamLayer { return port{n.Listen(address), n} }

func (n *network) setSide(address string, side int) {
	n.sides.set(address, side)
	for l := range n.links.Range {
		if l := l.(*link); l.isCut() {
			l.Close()
		}
	}
}

type port struct {
	raft.StreamLayer
	network *network
}

func (p port) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := p.StreamLayer.Dial(to, timeout)
	if err != nil {
		return nil, err
	}
	l := &link{conn, p.network, p.Addr().String(), string(to)}
	if p.network.links.Store(l, nil); l.isCut() {
		l.Close()
		time.Sleep(min(timeout, 3*time.Second))
		return nil, os.ErrDeadlineExceeded
	}
	return l, nil
}

type link struct {
	net.Conn
	network  *network
	from, to string
}

func (l *link) isCut() bool { return l.network.sides.get(l.from)*l.network.sides.get(l.to) < 0 }

func (l *link) Read(p []byte) (int, error) {
	defer time.Sleep(rand.N(10 * time.Millisecond))
	return l.Conn.Read(p)
}

func (l *link) Close() error {
	l.network.links.Delete(l)
	return l.Conn.Close()
}
