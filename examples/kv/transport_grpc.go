//go:build grpc

package main

import (
	"context"
	"errors"
	"log/slog"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc"
)

// grpcTransport is a transport with the server that it is called by.
type grpcTransport struct {
	*raftgrpc.Transport
	server *grpc.Server
}

// Close ends both, the transport first: its streams never end by themselves.
func (t grpcTransport) Close() error {
	err := t.Transport.Close()
	t.server.Stop()
	return err
}

// listen makes the transport between nodes. With the tag grpc it is [raftgrpc.Transport]: testing/suites/process does to it what it
// does to the other.
func listen(conf *config, log *slog.Logger) (raft.Transport, error) {
	if conf.tlsCert != "" {
		return nil, errors.New("-tls-cert: there is no TLS between nodes that were built with the tag grpc")
	}
	stream, err := listenForPeers(conf)
	if err != nil {
		return nil, err
	}
	t := grpcTransport{server: grpc.NewServer(), Transport: raftgrpc.New(raft.ServerAddress(stream.Addr().String()),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(_ context.Context, addr string) (net.Conn, error) {
			return stream.Dial(raft.ServerAddress(addr), peerTimeout)
		}),
		raftgrpc.WithCallTimeout(peerTimeout),
		raftgrpc.WithLogger(raft.SlogLogger(log)))}
	t.Register(t.server)
	go func() {
		if err := t.server.Serve(stream); err != nil {
			log.Error("no longer listening for other nodes", "error", err)
		}
	}()
	return t, nil
}
