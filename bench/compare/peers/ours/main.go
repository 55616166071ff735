// The peer with the library of this repository, and its stores.
package main

import (
	"context"
	"crypto/tls"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/hashi"
	"github.com/hashicorp/raft/internal/testkit/certs"
	"github.com/hashicorp/raft/raftgrpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

func main() {
	hashi.Main(hashi.Library{
		Stores:     stores,
		OpenHost:   openHost,
		Transports: map[string]hashi.OpenTransport{"tls": openTLS, "grpc": openGRPC},
		Reads: map[string]hashi.ReadMethod{
			"readindex": {Read: readIndex},
			"lease":     {Read: leaseRead, Configure: func(c *raft.Config) { c.LeaseReads = true }},
		},
	})
}

// stores are those of this repository. Built with the tag lmdb there is one more.
var stores = map[string]hashi.OpenStore{"bolt": openBolt, "wal": openWAL}

// authority certifies the servers of this process.
var authority = sync.OnceValues(func() (*certs.Authority, error) { return certs.NewAuthority("comparison") })

func openTLS(s raft.Server, logger hclog.Logger) (raft.Transport, func() error, error) {
	trans, err := raft.NewTCPTransportWithConfig(string(s.Address), nil, &raft.NetworkTransportConfig{
		MaxPool: 3, Timeout: 10 * time.Second, Logger: logger,
		TLS: &raft.TransportTLS{Config: sync.OnceValues(func() (*tls.Config, error) {
			a, err := authority()
			if err != nil {
				return nil, err
			}
			return a.Config(string(s.ID))
		})},
	})
	if err != nil {
		return nil, nil, err
	}
	return trans, trans.Close, nil
}

func openGRPC(s raft.Server, logger hclog.Logger) (raft.Transport, func() error, error) {
	listener, err := net.Listen("tcp", string(s.Address))
	if err != nil {
		return nil, nil, err
	}
	trans := raftgrpc.New(s.Address, grpc.WithTransportCredentials(insecure.NewCredentials()), raftgrpc.WithLogger(logger))
	server := grpc.NewServer()
	trans.Register(server)
	go server.Serve(listener)
	return trans, func() error {
		err := trans.Close()
		server.Stop()
		return err
	}, nil
}

// leaseRead yields after each read: clients that never wait for anything would keep the
// nodes from running.
func leaseRead(r *raft.Raft) error {
	defer runtime.Gosched()
	return readIndex(r)
}

func readIndex(r *raft.Raft) error {
	_, err := r.ReadIndex(context.Background())
	return err
}
