package child

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
)

// reserved holds the UDP sockets that reserve ports for this process. Without a reference, the
// garbage collector would close them.
var reserved struct {
	sync.Mutex
	ports []net.PacketConn
}

// FreeAddr returns an unused loopback address for a server that has yet to start. While this
// process lives, no other call of FreeAddr on the machine returns the same address. To ensure that,
// FreeAddr holds the UDP port of the same number as a lock, and leaves the TCP port to the server.
// The port is below the ephemeral range, so that no outgoing connection takes it while the server
// is down.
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

// FreeAddrs returns n addresses from [FreeAddr], or fails the test.
func FreeAddrs(t testing.TB, n int) (addrs []string) {
	t.Helper()
	for range n {
		addr, err := FreeAddr()
		if err != nil {
			t.Fatal(err)
		}
		addrs = append(addrs, addr)
	}
	return addrs
}

// reserve opens the UDP port of addr for as long as this process lives. It fails if the UDP port or
// the TCP port is in use.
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
