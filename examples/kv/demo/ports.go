package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
)

// The nodes' ports are below the ephemeral range, so that no outgoing connection takes the port of
// a node while that node is down. They are also below the ports that tests reserve.
const (
	firstPort = 10_000
	lastPort  = 19_999
)

// freeAddresses returns n loopback addresses whose ports are free.
func freeAddresses(n int) ([]string, error) {
	var free []string
	for range 100 * n {
		addr := fmt.Sprintf("127.0.0.1:%d", firstPort+rand.IntN(lastPort-firstPort+1))
		l, err := net.Listen("tcp", addr)
		if err != nil {
			continue
		}
		// The listeners stay open until the function returns, so that no address is chosen twice.
		defer l.Close()
		if free = append(free, addr); len(free) == n {
			return free, nil
		}
	}
	return nil, errors.New("found too few free ports for the nodes")
}
