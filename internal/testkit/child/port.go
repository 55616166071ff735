//go:build unix

package child

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// reserved are the UDP ports that this process holds. An open one that nothing refers to would be
// closed by the garbage collector.
var reserved struct {
	sync.Mutex
	ports []net.PacketConn
}

// FreeAddr returns an address of the loopback interface that nobody listens on, for a server
// that is still to be started. No other call returns it while this process lives, on the whole
// machine: the UDP port of the same number stays open, which leaves the TCP port to the server.
// The port is below those that systems give to outgoing connections: a server that is down for
// a while must get its port back.
func FreeAddr() (string, error) {
	const first, last = 20000, 32000
	var err error
	for range 100 {
		addr := fmt.Sprintf("127.0.0.1:%d", first+rand.IntN(last-first))
		if err = reserve(addr); err == nil {
			return addr, nil
		}
	}
	return "", fmt.Errorf("no free port: %w", err)
}

// reserve opens the UDP port of addr for as long as this process lives. It fails if somebody has
// reserved it, or listens at the TCP port.
func reserve(addr string) error {
	port, err := net.ListenPacket("udp", addr)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		_ = port.Close()
		return err
	}
	reserved.Lock()
	defer reserved.Unlock()
	reserved.ports = append(reserved.ports, port)
	return l.Close()
}
