package dial

import (
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"
)

// IsRefused and SaysRefused recognize the error of dialing an address where nothing listens, also
// when a transport has wrapped it.
func TestIsRefused(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	_, closed := net.Dial("tcp", l.Addr().String())
	for _, tt := range []struct {
		err  error
		want bool
	}{
		{closed, true},
		{fmt.Errorf("pre-vote: %w", closed), true},
		{fmt.Errorf("nobody listens: %w", syscall.ECONNREFUSED), true},
		{syscall.ECONNRESET, false},
		{io.EOF, false},
		{nil, false},
	} {
		if got := IsRefused(tt.err); got != tt.want {
			t.Errorf("IsRefused(%v) = %t", tt.err, got)
		}
	}
	if text := closed.Error(); !SaysRefused(text) || SaysRefused(io.EOF.Error()) {
		t.Errorf("SaysRefused must be true for %q and false for %q", text, io.EOF)
	}
}
