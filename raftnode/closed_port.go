package raftnode

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
)

// closedPort is the port of a server whose program has asked for none. It hangs up on every caller.
// The server holds the port only because a member needs an address that no other server has.
type closedPort struct {
	net.Listener
	explain func()
}

// listenToNobody opens a transport on a closedPort.
func listenToNobody(address string, config *raft.NetworkTransportConfig) (*raft.NetworkTransport, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, dial.ExplainListen(err, address)
	}
	config.Stream = closedPort{listener, sync.OnceFunc(func() {
		config.Logger.Warn("refused a connection, because this server has no address of its own",
			"hint", "set Config.Advertise and Config.Secret to admit other servers or raftctl")
	})}
	return raft.NewNetworkTransportWithConfig(config), nil
}

func (p closedPort) Accept() (net.Conn, error) {
	for {
		conn, err := p.Listener.Accept()
		if err != nil {
			return nil, err
		}
		conn.Close()
		p.explain()
	}
}

func (closedPort) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", string(address), timeout)
}
