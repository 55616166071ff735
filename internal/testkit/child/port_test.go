//go:build unix

package child

import (
	"net"
	"testing"
)

// TestFreeAddr asks for so many addresses that some would come twice if each were only looked at.
func TestFreeAddr(t *testing.T) {
	given := map[string]bool{}
	for range 500 {
		addr, err := FreeAddr()
		if err != nil {
			t.Fatal(err)
		}
		if given[addr] {
			t.Fatalf("%s came twice", addr)
		}
		given[addr] = true
	}
	for addr := range given {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatalf("a server cannot listen there: %v", err)
		}
		_ = l.Close()
	}
}
