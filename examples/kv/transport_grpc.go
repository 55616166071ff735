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

// grpcTransport is a gRPC transport together with the gRPC server that receives its calls.
type grpcTransport struct {
	*raftgrpc.Transport
	server *grpc.Server
}

// Close closes the transport first and then the server, because the transport's streams never end
// by themselves.
func (t grpcTransport) Close() error {
	err := t.Transport.Close()
	t.server.Stop()
	return err
}

// listen creates the transport between nodes. With the build tag grpc, this is a
// [raftgrpc.Transport], so that testing/suites/process can run the same fault tests on gRPC as on
// TCP.
func listen(conf *config, log *slog.Logger) (raft.Transport, error) {
	if conf.tlsCert != "" || conf.secret != "" {
		return nil, errors.New("-tls-cert, -secret-file: a program built with the tag grpc does not support TLS between nodes")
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
		raftgrpc.WithUnverifiedServers(), // the port serves no clients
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
