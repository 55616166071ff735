package nodes

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file checks that a mistake at a server's first start gets a message that names it.

// A call that times out says so if the server is in no cluster, and only then.
func TestTimeoutNamesAForgottenBootstrap(t *testing.T) {
	bubble(t, options{size: 2}, func(t *testing.T, c *cluster) {
		c.nodes[1].stop()
		forgotten := c.add()
		forgotten.start()
		for _, n := range c.running() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_, _, err := n.Propose(ctx, []byte("a"))
			cancel()
			if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "has not heard from a leader since it was started") ||
				strings.Contains(err.Error(), "in no cluster yet") != (n == forgotten) {
				t.Errorf("%s returns: %v", n.id, err)
			}
		}
	})
}

// A bootstrap with another ID than LocalID returns ErrNotVoter itself, and logs both IDs.
func TestBootstrapWithAnotherIDIsLogged(t *testing.T) {
	logs := logbooks{}
	bubble(t, options{isEmpty: true, config: logs.keep}, func(t *testing.T, c *cluster) {
		n := c.add()
		n.start()
		err := n.BootstrapCluster(raft.Configuration{Servers: []raft.Server{{ID: "node1", Address: n.addr}}}).Error()
		if lines := logs[n.id].take(); err != raft.ErrNotVoter || count(lines, `ERROR.*LocalID.*n1.*node1`) != 1 {
			t.Errorf("the error is %v, and the log has %q", err, lines)
		}
	})
}

// A member that calls BootstrapCluster at each start logs no error, even if it is no founder.
func TestRepeatedBootstrapIsSilent(t *testing.T) {
	logs := logbooks{}
	bubble(t, options{size: 1, config: logs.keep}, func(t *testing.T, c *cluster) {
		lead, n := c.leader(), c.add()
		n.start()
		c.must(lead.AddVoter(n.id, n.addr, 0, 0))
		c.converge()
		c.want(n.BootstrapCluster(c.configuration()), raft.ErrNotVoter)
		if lines := logs[n.id].take(); count(lines, "ERROR") > 0 {
			t.Errorf("the log has %q", lines)
		}
	})
}

// A server that waits for its cluster warns if only an operator can end the wait.
func TestJoinWarnsOfMistakes(t *testing.T) {
	for _, tt := range []struct {
		name, warning string
		start         func(a, b, last *node)
	}{
		{"servers start one by one", "", func(a, b, last *node) {
			last.joinCluster(a, b, last)
			time.Sleep(time.Minute)
			a.joinCluster(a, b, last)
			b.joinCluster(a, b, last)
		}},
		{"the leader restarts at once on a new disk", "", func(a, b, last *node) {
			for _, n := range a.c.nodes {
				n.joinCluster(a, b, last)
			}
			if lead := a.c.leader(); lead != last {
				a.c.must(lead.LeadershipTransferToServer(last.id, last.addr))
			}
			a.c.converge()
			last.stop()
			last.wipe()
			last.joinCluster(a, b, last)
		}},
		{"two founders have one ID", "both have the ID n1", func(a, _, last *node) {
			last.conf.LocalID = a.id
			a.joinCluster(a, last)
			last.joinCluster(a, last)
		}},
		{"the lists differ", "another list", func(a, b, last *node) {
			a.joinCluster(a, b, last)
			last.joinCluster(a, last)
		}},
		{"a newcomer has a member's ID", "admission request failed.*n2", func(a, b, last *node) {
			a.joinCluster(a, b)
			b.joinCluster(a, b)
			a.c.leader()
			last.conf.LocalID = b.id
			last.joinCluster(a, b, last)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			logs := logbooks{}
			bubble(t, options{isEmpty: true, config: logs.keep}, func(t *testing.T, c *cluster) {
				tt.start(c.add(), c.add(), c.add())
				time.Sleep(30 * time.Second)
				lines := logs["n3"].take()
				if hasWarned := count(lines, `WARN.*waits for .*`+tt.warning) > 0; hasWarned != (tt.warning != "") {
					t.Errorf("want the warning %q, but the log has %q", tt.warning, lines)
				}
			})
		})
	}
}
