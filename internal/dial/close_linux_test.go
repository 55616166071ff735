package dial_test

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/testkit/child"
)

// A child process that starts while a transport listens does not keep the port.
func TestTransportFreesItsPortBesideAChildProcess(t *testing.T) {
	address := child.FreeAddrs(t, 1)[0]
	for range 2 {
		trans, err := raft.NewTCPTransport(address, nil, 1, time.Minute, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		child.Inherit(t)
		if err := trans.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCloseListenerEndsAcceptAsCloseDoes(t *testing.T) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	accepted := make(chan error)
	go func() {
		_, err := l.Accept()
		accepted <- err
	}()
	if err := dial.CloseListener(l); err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{<-accepted, dial.CloseListener(l)} {
		if !errors.Is(err, net.ErrClosed) {
			t.Errorf("got %v, want %v", err, net.ErrClosed)
		}
	}
}
