package child

import (
	"net"
	"testing"
)

// FreeAddr never returns an address twice. Without the reservation, some of 500 random ports would
// repeat.
func TestFreeAddr(t *testing.T) {
	given := map[string]bool{}
	for range 500 {
		addr, err := FreeAddr()
		if err != nil {
			t.Fatal(err)
		}
		if given[addr] {
			t.Fatalf("FreeAddr returned %s twice", addr)
		}
		given[addr] = true
	}
	for addr := range given {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatalf("a server cannot listen at a returned address: %v", err)
		}
		_ = l.Close()
	}
}
