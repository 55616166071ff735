package load

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
)

// FreeAddresses returns n different loopback addresses on which nothing listens. Their ports are
// below the range that the system uses for outgoing connections, so that they are still free when a
// node starts or restarts.
func FreeAddresses(n int) ([]string, error) {
	const first, last, maxFailures = 20000, 32000, 100
	var addresses []string
	for failures := 0; len(addresses) < n; {
		l, err := net.Listen("tcp", fmt.Sprintf("%s:%d", ownLoopback(), first+rand.IntN(last-first)))
		if err != nil {
			if failures++; failures == maxFailures {
				return nil, fmt.Errorf("no free port: %w", err)
			}
			continue
		}
		defer l.Close() // The listeners stay open until the end, so that no port is chosen twice.
		addresses = append(addresses, l.Addr().String())
	}
	return addresses, nil
}

// ownLoopback returns a loopback IP address that no other running process chooses, so that two
// tests cannot choose the same free port at the same time. Only Linux has more than one such
// address by default.
func ownLoopback() string {
	if runtime.GOOS != "linux" {
		return "127.0.0.1"
	}
	pid := os.Getpid() // A Linux process ID has at most 22 bits.
	return net.IPv4(127, 1+byte(pid>>15), byte(pid>>7), 1+byte(pid&0x7f)).String()
}
