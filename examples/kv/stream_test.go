package main

import (
	"net"
	"runtime"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// Connections to other nodes come from the IP address given by -dial-from.
func TestDialFrom(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has 127.0.0.2 without setting it up")
	}
	conf := testConfig(t, "n1")
	conf.dialFrom = net.IPv4(127, 0, 0, 2)
	s, err := listenForPeers(&conf)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	out, err := s.Dial(raft.ServerAddress(s.Addr().String()), time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	in, err := s.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if from := in.RemoteAddr().(*net.TCPAddr).IP; !from.Equal(conf.dialFrom) {
		t.Errorf("a connection comes from %s, want %s", from, conf.dialFrom)
	}
}

// The stream reports the address given by -raft-advertise as its own.
func TestAdvertise(t *testing.T) {
	conf := testConfig(t, "n1")
	conf.raftAdvertise = "localhost:7777" // the host name must not be resolved to an IP address
	s, err := listenForPeers(&conf)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if got := s.Addr().String(); got != conf.raftAdvertise {
		t.Errorf("advertised is %s, want %s", got, conf.raftAdvertise)
	}
}
