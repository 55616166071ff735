package raftadmin

import (
	"context"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// A server fails just before raftctl collects the statuses, and the other servers notice the
// failure only later. The report must still show that server as failed.
func TestCollectAwaitsAgreement(t *testing.T) {
	const noticed = 500 * time.Millisecond
	const withoutN1 = "Writes work without n1. One more failure stops them."
	followerFails := func(err error) func(time.Duration) cluster {
		return func(elapsed time.Duration) cluster {
			if elapsed >= noticed {
				return healthy(3).dead(1).silent(1, err)
			}
			return healthy(3).silent(1, err).replication(1, func(r *raft.Replication) { r.LastContact.Duration = elapsed })
		}
	}
	for _, tt := range []struct {
		about   string
		cluster func(elapsed time.Duration) cluster
		summary string
		took    time.Duration // in virtual time
	}{
		{"healthy", func(time.Duration) cluster { return healthy(3) }, "All is well.", 0},
		{"killed long ago", func(time.Duration) cluster { return healthy(3).dead(1) }, withoutN1, 0},
		{"behind a firewall", func(time.Duration) cluster { return healthy(3).silent(1, errRefused) }, "All is well.", refreshInterval},
		{"just killed", followerFails(errRefused), withoutN1, 3 * refreshInterval},
		{"just paused", followerFails(context.DeadlineExceeded), withoutN1, statusTimeout},
		{"election", func(elapsed time.Duration) cluster {
			if elapsed < noticed {
				return healthy(3).dead(1).leaderless()
			}
			return healthy(3).dead(1)
		}, withoutN1, 3 * refreshInterval},
		{"leader just killed", func(elapsed time.Duration) cluster {
			c := healthy(3).dead(1)
			for i := 2; i <= 3 && elapsed < noticed; i++ {
				c.change(i, func(s *raft.Status) {
					s.Role, s.Leader, s.LastContact.Duration = raft.RoleFollower, raft.LeaderInfo{ID: "n1", Address: c[0].address}, elapsed
				})
			}
			return c
		}, withoutN1, 3 * refreshInterval},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), statusTimeout)
			defer cancel()
			began := time.Now()
			r := collect(ctx, healthy(3)[2].status.Members[2:], func(m raft.Member) (raft.Status, error) {
				a := tt.cluster(time.Since(began))[m.ID[1]-'1']
				if a.status != nil {
					return *a.status, nil
				}
				if a.err == context.DeadlineExceeded {
					<-ctx.Done()
				}
				return raft.Status{}, a.err
			})
			if took := time.Since(began); r.Summary != tt.summary || took != tt.took {
				t.Errorf("%s: %q after %v, want %q after %v", tt.about, r.Summary, took, tt.summary, tt.took)
			}
		})
	}
}

// If a server reads the status request and closes the connection, as hashicorp/raft does, the
// advice mentions hashicorp/raft.
func TestStatusOfServerThatHangsUp(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	go func() {
		if conn, err := l.Accept(); err == nil {
			_, _ = conn.Read(make([]byte, 4096))
			conn.Close()
		}
	}()
	client, err := newRaftClient(new(options), nil)
	must(t, err)
	defer client.close()
	if r := Collect(t.Context(), client.trans, raft.ServerAddress(l.Addr().String())); !strings.Contains(r.Advice[0], "hashicorp/raft") {
		t.Errorf("the advice is %q, want a mention of hashicorp/raft", r.Advice)
	}
}

// A service can recover from a panic only in its own goroutine.
func TestCollectWithANilContextPanicsInItsCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, own := raft.NewInmemTransport("tool")
		_, theirs := raft.NewInmemTransport("n1")
		own.Connect("n1", theirs)
		defer func() {
			if recover() == nil {
				t.Error("Collect has accepted a nil context")
			}
		}()
		var none context.Context
		Collect(none, own, "n1")
	})
}
