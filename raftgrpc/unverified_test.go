package raftgrpc_test

import (
	"net"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

func advertising(address raft.ServerAddress, options ...grpc.DialOption) *raftgrpc.Transport {
	return raftgrpc.New(address, append(options, grpc.WithTransportCredentials(insecure.NewCredentials()), raftgrpc.WithLogger(hclog.NewNullLogger()))...)
}

// wrapper hides all but the methods of raft.Transport.
type wrapper struct{ raft.Transport }

// providing knows the addresses of some servers.
type providing map[raft.ServerID]raft.ServerAddress

func (p providing) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) { return p[id], nil }

func TestStartOffLoopbackNeedsAnOption(t *testing.T) {
	// The server is no member, so it dials nobody.
	start := func(trans *raftgrpc.Transport, member raft.ServerAddress) error {
		defer trans.Close()
		conf, store, snapshots := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		conf.LocalID, conf.Logger = "n1", hclog.NewNullLogger()
		members := raft.Configuration{Servers: []raft.Server{{ID: "n2", Address: member}}}
		must(t, store.SetUint64([]byte("CurrentTerm"), 1))
		must(t, store.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(members)}))
		r, err := raft.NewRaft(conf, nil, store, store, snapshots, wrapper{trans})
		if err == nil {
			must(t, r.Shutdown().Error())
		}
		return err
	}
	const local = "127.0.0.1:0"
	for _, address := range []raft.ServerAddress{local, "[::1]:0", "LocalHost:0", "dns:///localhost:0", "unix:///run/raft", "unix-abstract:raft", "bufnet", "passthrough:///a"} {
		must(t, start(advertising(address), address))
	}
	for _, address := range []raft.ServerAddress{"192.0.2.1:0", ":0", "0.0.0.0:0", "n1.invalid:0", "passthrough:///n1.invalid:0", "dns:///n1.invalid"} {
		for _, err := range []error{start(advertising(address), local), start(advertising(local), address)} {
			if err == nil || !strings.Contains(err.Error(), "WithUnverifiedServers") {
				t.Errorf("the start with %s returns %v", address, err)
			}
		}
		for _, provider := range []providing{{"n1": address}, {"n2": address}} {
			if err := start(advertising(local, raftgrpc.WithServerAddressProvider(provider)), local); err == nil {
				t.Errorf("a server starts although its provider has %v", provider)
			}
		}
		must(t, start(advertising(address, raftgrpc.WithUnverifiedServers()), address))
		must(t, start(advertising(address, raftgrpc.WithTLSServerIDs(nil)), address))
	}
}

// remoteListener makes its connections seem to come from another machine.
type remoteListener struct{ net.Listener }

func (l remoteListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return remoteConn{conn}, err
}

type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestCallerFromTheNetwork(t *testing.T) {
	for name, tt := range map[string]struct {
		trans *raftgrpc.Transport
		want  codes.Code
	}{
		"on loopback":         {advertising("127.0.0.1:0"), codes.PermissionDenied},
		"on a socket":         {advertising("unix:///run/raft"), codes.PermissionDenied},
		"with the option":     {advertising("127.0.0.1:0", raftgrpc.WithUnverifiedServers()), codes.OK},
		"with a name to dial": {advertising("n1"), codes.OK},
	} {
		t.Run(name, func(t *testing.T) {
			listener := listen(t)
			serve(t, remoteListener{listener}, tt.trans)
			answer(t, tt.trans, func(rpc raft.RPC) { rpc.Respond(new(raft.TimeoutNowResponse), nil) })
			err := open(t).TimeoutNow("n1", raft.ServerAddress(listener.Addr().String()), new(raft.TimeoutNowRequest), new(raft.TimeoutNowResponse))
			if status.Code(err) != tt.want {
				t.Errorf("got %v, want %v", err, tt.want)
			}
		})
	}
}
