package raftgrpc

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// The pool closes idle connections to servers that are no longer called, for example because they
// were removed.
func TestPoolForgetsServers(t *testing.T) {
	var w workers
	p := newConnPool(t.Context(), []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}, &w)
	defer w.wait(time.Minute)
	defer p.close()
	dial := func(id raft.ServerID) *conn {
		c, err := p.dial(id, "nowhere:1", false)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	idle := func(id raft.ServerID, since time.Duration) *conn {
		c := dial(id)
		p.put(c)
		c.kept = time.Now().Add(-since)
		return c
	}
	idle("a", maxUnused)
	recent := idle("a", time.Minute)
	idle("b", maxUnused+time.Minute)
	used := dial("c")
	p.put(used)
	take := func(id raft.ServerID) *conn { return p.take(id, "nowhere:1") }
	if len(p.conns) != 2 || take("a") != recent || take("a") != nil || take("b") != nil || take("c") != used {
		t.Errorf("%d connections are open", len(p.conns))
	}
}

// gRPC parses a target as a URL, and must get the address back from it.
func TestDialerGetsTheAddress(t *testing.T) {
	for _, addr := range []string{"10.0.0.1:7000", "kv_2.peers:7000", "[fd00::2]:7000", "[fe80::2%eth0]:7000", "[fe80::2%12]:7000"} {
		c, err := grpc.NewClient(targetOf(raft.ServerAddress(addr)), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(_ context.Context, dialed string) (net.Conn, error) {
				return nil, fmt.Errorf("dialed <%s>", dialed)
			}))
		if err == nil {
			err = c.Invoke(t.Context(), "/a/b", nil, nil)
			c.Close()
		}
		if !strings.Contains(err.Error(), "dialed <"+addr+">") {
			t.Errorf("%s: %v", addr, err)
		}
	}
}
