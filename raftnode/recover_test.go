package raftnode_test

import (
	"context"
	"crypto/tls"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/certs"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

func expectRefusal(t *testing.T, err error) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), "nothing was changed") {
		t.Fatalf("Recover returns %v, want a refusal", err)
	}
}

// Recover finds the members over TLS, and needs no port of its own.
func TestRecoverBesideRunningServers(t *testing.T) {
	authority, err := certs.NewAuthority("test")
	must(t, err)
	addrs := child.FreeAddrs(t, 3)
	var configs []raftnode.Config
	var nodes []*raftnode.Node
	for i, id := range []string{"a", "b", "c"} {
		own, err := authority.Config(id)
		must(t, err)
		configs = append(configs, raftnode.Config{
			Dir: t.TempDir(), ID: id, Advertise: addrs[i], Join: addrs, Logger: slog.New(slog.DiscardHandler),
			TLS: &raft.TransportTLS{Config: func() (*tls.Config, error) { return own, nil }},
		})
		nodes = append(nodes, open(t, configs[i]))
	}
	for _, node := range nodes {
		propose(t, node, "x")
	}
	stop(t, nodes[2])
	expectRefusal(t, raftnode.Recover(configs[2], nil))
	plain := configs[2]
	plain.TLS = nil
	expectRefusal(t, raftnode.Recover(plain, nil))
	stop(t, nodes[1])
	expectRefusal(t, raftnode.Recover(configs[2], nil))
	stop(t, nodes[0])

	for _, addr := range addrs { // a proxy takes every address, including the server's own
		proxy, err := net.Listen("tcp", addr)
		must(t, err)
		defer proxy.Close()
		go func() {
			for conn, err := proxy.Accept(); err == nil; conn, err = proxy.Accept() {
				conn.Close()
			}
		}()
	}
	must(t, raftnode.Recover(configs[2], nil))
}

// A port that accepts connections and stays silent may be that of a paused member.
func TestRecoverRefusesBesideASilentPort(t *testing.T) {
	need.Slow(t)
	addrs := child.FreeAddrs(t, 2)
	var config raftnode.Config
	var nodes []*raftnode.Node
	for _, addr := range addrs {
		config = raftnode.Config{Dir: t.TempDir(), Advertise: addr, Join: addrs, Insecure: true, Logger: slog.New(slog.DiscardHandler)}
		nodes = append(nodes, open(t, config))
	}
	propose(t, nodes[1], "x")
	stop(t, nodes[0])
	stop(t, nodes[1])
	paused, err := net.Listen("tcp", addrs[0])
	must(t, err)
	defer paused.Close()
	expectRefusal(t, raftnode.Recover(config, nil))
	must(t, paused.Close())
	must(t, raftnode.Recover(config, nil))
}

// trio is a cluster of a, b and c in virtual time, in which c has stopped.
type trio struct {
	network *rafttest.Network
	dirs    map[string]string
	nodes   map[string]*raftnode.Node
}

func newTrio(t *testing.T) trio {
	c := trio{rafttest.NewNetwork(1), map[string]string{"a": t.TempDir(), "b": t.TempDir(), "c": t.TempDir()}, map[string]*raftnode.Node{}}
	for id := range c.dirs {
		c.nodes[id] = open(t, c.config(id))
	}
	for _, node := range c.nodes {
		propose(t, node, "x")
	}
	stop(t, c.nodes["c"])
	return c
}

func (c trio) config(id string) raftnode.Config {
	return raftnode.Config{Dir: c.dirs[id], ID: id, Join: []string{"a", "b", "c"}, Transport: c.network.Join(raft.ServerAddress(id)), Logger: slog.New(slog.DiscardHandler)}
}

// A removed server becomes a cluster that does not claim to replace its former one, so a member of
// that cluster which loses its disk does not join it.
func TestRecoverSeparatesARemovedServer(t *testing.T) {
	for name, fsm := range map[string]raft.FSM{"without an FSM": nil, "with an FSM": new(rafttest.MockFSM)} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTrio(t)
				expectRefusal(t, raftnode.Recover(c.config("c"), nil))
				propose(t, c.nodes["a"], "x")
				must(t, c.nodes["a"].HaveServerRemoved(t.Context(), "c"))
				must(t, raftnode.Recover(c.config("c"), fsm))
				propose(t, open(t, c.config("c")), "y")

				stop(t, c.nodes["a"])
				c.dirs["a"] = t.TempDir()
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				if _, err := open(t, c.config("a")).ReadIndex(ctx); err == nil {
					t.Error("a has joined the cluster of the removed server")
				}
			})
		})
	}
}

// scripted is a transport on which every member gives the same answers.
type scripted struct {
	*raft.InmemTransport
	status error
	vote   func() error
}

func (s scripted) Forward(context.Context, raft.ServerID, raft.ServerAddress, *raft.ForwardRequest, *raft.ForwardResponse) error {
	return s.status
}

func (s scripted) RequestVote(raft.ServerID, raft.ServerAddress, *raft.RequestVoteRequest, *raft.RequestVoteResponse) error {
	return s.vote()
}

func TestRecoverBesideMembersWithoutStatus(t *testing.T) {
	for _, tt := range []struct {
		name              string
		status            error // nil stands for a transport without forwarding
		isSilent, refuses bool
	}{
		{"hashicorp/raft", io.EOF, false, true},
		{"starting", health.Starting(time.Second), true, true},
		{"no forwarding", nil, false, true},
		{"silence without a timeout", nil, true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newTrio(t)
				config := c.config("c")
				_, inmem := raft.NewInmemTransport("c")
				config.Transport = scripted{inmem, tt.status, func() error {
					if tt.isSilent {
						<-t.Context().Done()
					}
					return nil
				}}
				if tt.status == nil {
					config.Transport = struct{ raft.Transport }{config.Transport}
				}
				if err := raftnode.Recover(config, nil); tt.refuses {
					expectRefusal(t, err)
				} else {
					must(t, err)
				}
			})
		})
	}
}
