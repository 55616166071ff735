package nodes

import (
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests NotifyCh, LeaderCh and observers on whole nodes.

// An unread NotifyCh does not block the node. A late reader still gets every change of
// leadership, in order.
func TestNodeFullNotifyCh(t *testing.T) {
	channels := map[raft.ServerID]chan bool{}
	prepare := func(n *node) {
		channels[n.id] = make(chan bool)
		n.conf.NotifyCh = channels[n.id]
	}
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		const rounds = 5
		n := c.nodes[0]
		for range rounds {
			lead := c.leader()
			if lead != n {
				c.must(lead.LeadershipTransferToServer(n.id, n.addr))
			}
			c.leaderOf(n).apply("x")
			c.must(n.LeadershipTransfer())
		}
		var got, want []bool
		for range rounds {
			want = append(want, true, false)
		}
		for range want {
			select {
			case v := <-channels[n.id]:
				got = append(got, v)
			case <-time.After(time.Minute):
				t.Fatalf("got %v and no more, want %v", got, want)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
		select {
		case v := <-channels[n.id]:
			t.Errorf("got one more: %v", v)
		case <-time.After(time.Second):
		}
	})
}

// LeaderCh keeps only the newest value. By the time a value is received, State already reports the
// matching role.
func TestNodeLeaderCh(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		if v := <-lead.LeaderCh(); !v || lead.State() != raft.Leader {
			t.Errorf("%v on %v", v, lead)
		}
		c.isolate(lead)
		if v := <-lead.LeaderCh(); v || lead.State() == raft.Leader {
			t.Errorf("%v on %v", v, lead)
		}
		c.leaderOf(followers...)
		c.heal()
		c.converge()
		next := c.leader()
		c.must(next.LeadershipTransferToServer(lead.id, lead.addr))
		c.must(c.leaderOf(lead).LeadershipTransferToServer(next.id, next.addr))
		synctest.Wait()
		if v := <-lead.LeaderCh(); v {
			t.Error("an older value was kept")
		}
		if first, second := lead.LeaderCh(), lead.LeaderCh(); first != second {
			t.Error("there are several channels")
		}
	})
}

// A leader that shuts down sends false on NotifyCh, if the channel has room.
func TestNodeNotifyAtShutdown(t *testing.T) {
	var notify chan bool
	config := func(conf *raft.Config) {
		notify = make(chan bool, 2)
		conf.NotifyCh = notify
	}
	bubble(t, options{size: 1, config: config}, func(t *testing.T, c *cluster) {
		c.leader().stop()
		if a, b := <-notify, <-notify; !a || b {
			t.Errorf("got %v, %v", a, b)
		}
	})
}

func TestNodeObservers(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		states, leaders := observe[raft.RaftState](lead), observe[raft.LeaderObservation](followers[0])
		peers, failed := observe[raft.PeerObservation](lead), observe[raft.FailedHeartbeatObservation](lead)
		resumed := observe[raft.ResumedHeartbeatObservation](lead)
		votes, preVotes := observe[raft.RequestVoteRequest](followers[0]), observe[raft.RequestPreVoteRequest](followers[0])

		x := raft.Server{Suffrage: raft.Nonvoter, ID: "x", Address: "nowhere"}
		c.must(lead.AddNonvoter(x.ID, x.Address, 0, 0))
		c.must(lead.RemoveServer(x.ID, 0, 0))
		time.Sleep(time.Second)
		if got, want := peers(), []raft.PeerObservation{{Peer: x}, {Peer: x, Removed: true}}; !slices.Equal(got, want) {
			t.Errorf("peers: %v, want %v", got, want)
		}

		c.cut(lead, followers[1])
		time.Sleep(2 * time.Second)
		c.heal()
		time.Sleep(2 * time.Second)
		silent := func(o raft.FailedHeartbeatObservation) bool {
			return o.PeerID == followers[1].id && !o.LastContact.IsZero()
		}
		if got := failed(); !slices.ContainsFunc(got, silent) {
			t.Errorf("failed heartbeats: %v", got)
		}
		if got, want := resumed(), (raft.ResumedHeartbeatObservation{PeerID: followers[1].id}); !slices.Contains(got, want) {
			t.Errorf("resumed heartbeats: %v, want %v", got, want)
		}

		c.isolate(lead)
		next := c.leaderOf(followers...)
		c.wait("the old leader to stand", func() bool { return lead.State() == raft.Candidate })
		c.heal()
		c.wait("the old leader to follow", func() bool { return lead.leader() == next.addr })
		synctest.Wait()
		if got, want := states(), []raft.RaftState{raft.Follower, raft.Candidate, raft.Follower}; len(got) < 3 || !slices.Equal(got[:3], want) {
			t.Errorf("states: %v, want %v", got, want)
		}
		got := leaders()
		last := got[len(got)-1]
		if want := (raft.LeaderObservation{Leader: next.addr, LeaderAddr: next.addr, LeaderID: next.id}); last != want || got[0].LeaderID != "" {
			t.Errorf("leaders: %v, want none and then %v", got, want)
		}
		if next != followers[0] && (len(votes()) == 0 || len(preVotes()) == 0) {
			t.Errorf("%d vote and %d pre-vote requests observed", len(votes()), len(preVotes()))
		}
	})
}

// A blocked observer does not block its node.
func TestNodeBlockedObserver(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		for _, n := range c.nodes {
			n.RegisterObserver(raft.NewObserver(make(chan raft.Observation), true, nil))
		}
		for i := range 3 {
			lead := c.leader()
			lead.apply(string(lead.id))
			lead.stop()
			c.leader()
			lead.start()
			lead.RegisterObserver(raft.NewObserver(make(chan raft.Observation), true, nil))
			if got := c.converge(); len(got) != i+1 {
				t.Errorf("applied %q", got)
			}
		}
	})
}

// An observer may call GetConfiguration before the step that has changed the members ends.
func TestPeerObservationFollowsTheConfiguration(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n := c.leader()
		logger := &stickingLogger{Logger: n.conf.Logger, from: "removed peer"}
		defer logger.output.Release()
		n.conf.Logger = logger
		n.restart()
		c.must(c.leader().AddNonvoter("other", "elsewhere", 0, 0))
		go n.RemoveServer("other", 0, 0)
		synctest.Wait() // the leader is about to tell its observers
		if suffrage := n.suffrage("other"); suffrage != "" {
			t.Errorf("GetConfiguration still lists the server as a %s", suffrage)
		}
	})
}

// failedLeader runs a test once the disk of a sole leader has stopped it. The service has read the
// first value of its unbuffered NotifyCh, and no observation.
func failedLeader(t *testing.T, test func(t *testing.T, n *node, changes chan bool, observations chan raft.Observation)) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n, changes, observations := c.nodes[0], make(chan bool), make(chan raft.Observation)
		n.conf.NotifyCh = changes
		n.restart()
		<-changes
		n.RegisterObserver(raft.NewObserver(observations, true, func(o *raft.Observation) bool { return o.Data == raft.Shutdown }))
		n.disk.fail(syscall.EIO)
		began := time.Now()
		n.Apply(nil, 0)
		if <-n.Done(); time.Since(began) > 0 {
			t.Errorf("the listeners have delayed Done by %v", time.Since(began))
		}
		test(t, n, changes, observations)
	})
}

// A node that has stopped by itself keeps its last notices for a minute, unless the service waits
// for Shutdown first.
func TestBusyListenersLearnThatANodeHasStopped(t *testing.T) {
	for name, tt := range map[string]struct {
		busy   func(*node)
		isTold bool
	}{
		"for less than a minute": {func(*node) { time.Sleep(time.Minute - time.Second) }, true},
		"for longer":             {func(*node) { time.Sleep(time.Minute + time.Second) }, false},
		"with Shutdown":          {func(n *node) { n.Shutdown() }, true},
		"waiting for Shutdown":   {(*node).stop, false},
	} {
		t.Run(name, func(t *testing.T) {
			failedLeader(t, func(t *testing.T, n *node, changes chan bool, observations chan raft.Observation) {
				tt.busy(n)
				var notices int
				for timeout := time.After(time.Second); timeout != nil; {
					select {
					case leads := <-changes:
						if notices++; leads {
							t.Error("the last value of NotifyCh is true")
						}
					case <-observations:
						notices++
					case <-timeout:
						timeout = nil
					}
				}
				if want := map[bool]int{true: 2}[tt.isTold]; notices != want {
					t.Errorf("the listeners got %d notices, want %d", notices, want)
				}
			})
		})
	}
}
