package load

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// FreeAddresses returns n different loopback addresses on which nothing listens. Their ports are below the range
// that the system uses for outgoing connections, so that they are still free when a node starts or restarts.
func FreeAddresses(n int) ([]string, error) {
	const first, last, maxFailures = 20000, 32000, 100
	var addresses []string
	for failures := 0; len(addresses) < n; {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", first+rand.IntN(last-first)))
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
