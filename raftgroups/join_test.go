package raftgroups

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

func (c *cluster) join(id, group string, hosts ...string) {
	c.Helper()
	m := c.hosts[id]
	m.fsms[group] = new(counter)
	_, err := m.Join(group, m.fsms[group], hosts...)
	must(c, err)
}

func (c *cluster) waitJoined(id, group string, within time.Duration) error {
	ctx, cancel := context.WithTimeout(c.Context(), within)
	defer cancel()
	return c.hosts[id].WaitJoined(ctx, group)
}

// member returns the Member record that a group's leader has for the host id. It asks host "a" who
// the leader is.
func (c *cluster) member(id, group string) raft.Member {
	if leader := c.hosts[c.leader("a", group)]; leader != nil {
		for _, m := range leader.Node(group).Status().Members {
			if string(m.ID) == id {
				return m
			}
		}
	}
	return raft.Member{}
}

// takeOut removes a host from a group, and waits until the leader has stopped trying to notify that
// host.
func (c *cluster) takeOut(id, group string) {
	c.Helper()
	c.awaitSuccessors("a", id, time.Minute, group)
	must(c, c.hosts["a"].Node(group).HaveServerRemoved(c.Context(), raft.ServerID(id)))
	time.Sleep(time.Minute)
}

// lead makes a host the leader of a group.
func (c *cluster) lead(id, group string) {
	c.Helper()
	if c.leader(id, group) != id {
		must(c, c.hosts[id].Node(group).HaveLeadershipTransferred(c.Context(), raft.ServerID(id)))
		time.Sleep(silence)
	}
}

// stop shuts down a group's node on each of the given hosts.
func (c *cluster) stop(group string, ids ...string) {
	c.Helper()
	for _, id := range ids {
		must(c, c.hosts[id].Node(group).Raft.Shutdown().Error())
	}
}

// remove deletes a group's replica on each of the given hosts.
func (c *cluster) remove(group string, ids ...string) {
	c.Helper()
	c.stop(group, ids...)
	for _, id := range ids {
		must(c, c.hosts[id].Remove(group))
	}
}

// leaveBehind creates a group on hosts a, b and c. It then shuts down the group's node on host c,
// and removes host c from the group.
func (c *cluster) leaveBehind() (group string) {
	group = c.found(1, abc...)[0]
	c.stop(group, "c")
	c.takeOut("c", group)
	c.write("a", time.Minute, group)
	return group
}

func TestJoinAddsHosts(t *testing.T) {
	for name, prepare := range map[string]func(*cluster) string{
		"an old replica": (*cluster).leaveBehind,
		"a replica that knows of its removal": func(c *cluster) string {
			group := c.found(1, abc...)[0]
			c.lead("a", group)
			c.takeOut("c", group)
			c.stop(group, "c")
			return group
		},
		"a new host": func(c *cluster) string { c.start("c"); return c.found(1, "a", "b")[0] },
		"a voter with a new disk": func(c *cluster) string {
			group := c.found(1, abc...)[0]
			c.remove(group, "c")
			return group
		},
		"a voter": func(c *cluster) string {
			group := c.found(1, abc...)[0]
			c.stop(group, "c")
			return group
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				group := prepare(c)
				c.join("c", group, "a", "b")
				must(c, c.waitJoined("c", group, time.Minute))
				if s := c.hosts["c"].Status(); !c.member("c", group).Voter || len(s.Joining) > 0 {
					c.Fatalf("the leader has %+v, and the host says %+v", c.member("c", group), s)
				}
				c.write("c", time.Second, group)

				c.kill("c")
				c.takeOut("c", group)
				c.start("c")
				if time.Sleep(time.Minute); c.member("c", group).ID != "" {
					c.Error("the host has come back by itself")
				}
			})
		})
	}
}

func TestJoinOfAnOldReplicaLastsThroughARestart(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.leaveBehind()
		c.hosts["c"].stream.SetCut(true)
		c.join("c", group, abc...)
		if err := c.waitJoined("c", group, 5*silence); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "no leader") {
			c.Errorf("WaitJoined on a host that is cut off: %v", err)
		}
		c.kill("c")
		c.start("c")
		must(c, c.waitJoined("c", group, time.Minute))
	})
}

func TestHostThatIsTakenOutWhileItJoinsStaysOut(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.leaveBehind()
		c.join("c", group, abc...)
		c.await("a new member", time.Minute, func() bool { return c.member("c", group).Staging })
		time.Sleep(silence / 2)
		c.takeOut("c", group)
		if err := c.waitJoined("c", group, time.Minute); !errors.Is(err, errTakenOut) || c.member("c", group).ID != "" {
			c.Errorf("WaitJoined: %v; the leader has %+v", err, c.member("c", group))
		}
	})
}

// A host that has called Join for a group never helps to bootstrap that group, even after a
// restart. That changes only when Open is called with a list of hosts.
func TestJoinFoundsNoGroup(t *testing.T) {
	for _, joins := range abc {
		virtual(t, func(c *cluster) {
			c.start(abc...)
			c.join(joins, "g", abc...)
			c.kill(joins)
			c.start(joins)
			for _, id := range slices.DeleteFunc(slices.Clone(abc), func(id string) bool { return id == joins }) {
				c.open(id, "g", abc...)
			}
			if time.Sleep(time.Minute); c.leader("a", "g") != "" {
				c.Fatalf("a group was founded with %s", joins)
			}
			c.stop("g", joins)
			c.open(joins, "g", abc...)
			c.write("a", time.Minute, "g")
		})
	}
}

// If a host still has the replica of a deleted group, Join reports that the replica belongs to
// another cluster and leaves it intact. It makes no difference whether the new group of that name
// lists the host as a voter.
func TestJoinReportsAForeignReplica(t *testing.T) {
	for _, hosts := range [][]string{{"a", "b"}, abc} {
		virtual(t, func(c *cluster) {
			var lines atomic.Int64
			c.config.Logger = slog.New(logHook(func(r slog.Record) {
				if r.Level == slog.LevelError && strings.Contains(r.Message, "stores another group") {
					lines.Add(1)
				}
			}))
			group := c.found(1, abc...)[0]
			old := c.hosts["c"].Node(group).Status()
			c.kill("c")
			oldDisk := c.hosts["c"].drive
			c.remove(group, "a", "b")
			c.boot("c", crashtest.NewDisk())
			for _, id := range hosts {
				c.open(id, group, hosts...)
			}
			c.write("a", time.Minute, group)
			c.kill("c")
			m := c.boot("c", oldDisk.Restart())

			c.join("c", group, "a", "b")
			var foreign *ForeignReplicaError
			if err := c.waitJoined("c", group, time.Minute); !errors.As(err, &foreign) || foreign.Own != old.Cluster ||
				foreign.Theirs != c.hosts["a"].Node(group).Status().Cluster {
				c.Fatalf("WaitJoined with the hosts %q: %v", hosts, err)
			}
			time.Sleep(30 * time.Second)
			s, now := m.Status(), m.Node(group).Status()
			if len(s.Joining) != 1 || !s.Joining[0].Foreign || lines.Load() != 1 || now.Cluster != old.Cluster || now.LastIndex != old.LastIndex {
				c.Errorf("%d log lines\nhost %+v\nnode %+v", lines.Load(), s, now)
			}

			c.remove(group, "c") // follow the advice in the error
			c.join("c", group, "a", "b")
			must(c, c.waitJoined("c", group, time.Minute))
		})
	}
}

func TestJoinReportsARefusal(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.leaveBehind()
		must(c, c.hosts[c.leader("a", group)].Node(group).AddNonvoter("x", "c", 0, 0).Error())
		c.join("c", group, abc...)
		if err := c.waitJoined("c", group, 5*silence); err == nil || !strings.Contains(err.Error(), "is the address of x") {
			c.Errorf("WaitJoined: %v", err)
		}
		c.takeOut("x", group)
		must(c, c.waitJoined("c", group, time.Minute))
	})
}

func TestBadJoin(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.start("a")
		m := c.hosts["a"]
		if _, err := m.Join("g", new(counter), "a"); err == nil || len(m.Groups()) > 0 {
			c.Errorf("Join without another host: %v; the host has %q", err, m.Groups())
		}
		if err := c.waitJoined("a", "g", time.Second); err == nil {
			c.Error("WaitJoined succeeds for an unknown group")
		}
		c.join("a", "g", "nowhere")
		if _, err := m.Join("g", new(counter), "b"); !errors.Is(err, errRunning) {
			c.Errorf("Join of a running group: %v", err)
		}
		time.AfterFunc(time.Second, func() { m.Close(context.Background()) })
		if err := c.waitJoined("a", "g", time.Minute); !errors.Is(err, raft.ErrRaftShutdown) {
			c.Errorf("WaitJoined on a host that closes: %v", err)
		}
	})
}

func TestRefilledNonvoterStaysOne(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		c.lead("a", group)
		must(c, c.hosts["a"].Node(group).DemoteVoter("c", 0, 0).Error())
		c.kill("c")
		c.boot("c", crashtest.NewDisk())
		c.join("c", group, "a")
		if err := c.waitJoined("c", group, time.Minute); !errors.Is(err, errNonvoter) {
			t.Errorf("WaitJoined returns %v", err)
		}
		c.write("c", time.Minute, group)
		if joining := c.hosts["c"].Status().Joining; len(joining) > 0 || c.member("c", group).Voter {
			t.Errorf("the member is %+v, and its host reports %v", c.member("c", group), joining)
		}
	})
}

// A host with a new disk counts towards the quorum once its promotions are committed.
func TestRefilledHostMakesAQuorum(t *testing.T) {
	virtual(t, func(c *cluster) {
		groups := c.found(3, abc...)
		c.kill("c")
		delete(c.hosts, "c") // with its disk
		c.start("c")
		for _, group := range groups {
			c.open("c", group, abc...)
			c.await("admission", time.Minute, func() bool { return c.hosts["c"].Node(group).LastIndex() > 0 })
			c.await("promotion", time.Minute, func() bool { return c.member("c", group).Voter })
		}
		c.write("c", time.Minute, groups...) // the leader lists a promotion before it is committed
		c.kill("a")
		c.kill("c")
		c.start("c")
		c.write("c", time.Minute, groups...)
	})
}

// A joining host may come to lead before it has seen that it is a voter.
func TestJoinerThatLeadsHasJoined(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		c.start("d")
		c.join("d", group, "a")
		c.await("d votes", time.Minute, func() bool { return c.member("d", group).Voter })
		c.lead("d", group)
		must(c, c.waitJoined("d", group, time.Minute))
	})
}
