package healthlab

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/raftnode"
)

// Case is a way to put a server into a condition, and to get it out again.
type Case struct {
	Condition health.Conditions
	Cause     func(*Lab, *Server)
	Advice    string              // a part of the report's advice; "ID" stands for the server's ID
	Cure      func(*Lab, *Server) // follows that advice

	NeedsTLS   bool
	NeedsStore bool // the cause lies in a service's own store, which a host does not have
	NeedsHosts bool // the cause lies in a part that only a host has
	IsBrief    bool // the server stops by itself if the condition lasts

	// IsAnytime is true if Cause and Cure work in any state of the cluster, so random histories can
	// use them.
	IsAnytime bool
}

// Lasting is how long a cause needs until the cluster knows of the condition.
const Lasting = 30 * time.Second

// Cases returns one Case for each condition that a server reports.
func Cases() []Case {
	return slices.Concat(diskCases(), fsmCases(), networkCases(), memberCases(), partCases(), snapshotCases())
}

// toggle returns a Case that turns one switch on, and off again.
func toggle(c health.Conditions, advice string, of func(*Server) *atomic.Bool) Case {
	return Case{
		Condition: c, Advice: advice, IsAnytime: true,
		Cause: func(_ *Lab, s *Server) { of(s).Store(true) },
		Cure: func(_ *Lab, s *Server) {
			if of(s).Store(false); s.Node() == nil || s.Node().State() == raft.Shutdown {
				s.Restart()
			}
		},
	}
}

func wait(*Lab, *Server) {}

func diskCases() []Case {
	fails := toggle(health.DiskFails, "Check ID: ", func(s *Server) *atomic.Bool { return &s.failsWrites })
	return []Case{
		fails,
		toggle(health.DiskHangs, "Check ID: its disk hangs", func(s *Server) *atomic.Bool { return &s.hangsWrites }),
		toggle(health.DiskFull, "Give ID more disk space", func(s *Server) *atomic.Bool { return &s.lacksSpace }),
		toggle(health.DiskLow, "The file system of ID is out of inodes", func(s *Server) *atomic.Bool { return &s.lacksInodes }),
		{
			Condition: health.DiskSlow, Advice: "Check ID: its disk is slow", IsAnytime: true,
			Cause: func(_ *Lab, s *Server) { s.WriteTime.Store(int64(200 * time.Millisecond)) },
			Cure: func(l *Lab, s *Server) {
				s.WriteTime.Store(0)
				l.Run(10 * time.Second)
			},
		},
		{
			Condition: health.NoMajority, Advice: "Check ",
			Cause: func(l *Lab, _ *Server) {
				for _, o := range l.Others(l.Leader()) {
					fails.Cause(l, o)
				}
			},
			Cure: func(l *Lab, _ *Server) {
				for _, o := range l.Members {
					fails.Cure(l, o)
				}
			},
		},
		{
			Condition: health.LogUnreadable, Advice: "Check the disk of ID", IsBrief: true,
			Cause: func(l *Lab, s *Server) {
				l.burst(100)
				s.Restart()
				s.failsReads.Store(true)
				time.Sleep(5 * time.Second)
			},
			Cure: func(_ *Lab, s *Server) {
				s.failsReads.Store(false)
				s.Restart()
			},
		},
		{Condition: health.LimitedStore, Advice: "Give ID a stable store", NeedsStore: true, Cause: refuseKey(true), Cure: refuseKey(false)},
		{
			Condition: health.TooOld, Advice: "Upgrade ID",
			Cause: func(l *Lab, s *Server) {
				l.must(l.onLeaders(func(n *raftnode.Node) error { return n.RequireVersion(context.Background(), 1) }))
				if s.isOutdated = l.Hosts; l.Hosts {
					// A group does not open on data that requires a higher version.
					replaceDisk(l, s)
				} else {
					refuseKey(true)(l, s)
				}
			},
			Cure: func(l *Lab, s *Server) {
				s.isOutdated = false
				refuseKey(false)(l, s)
			},
		},
	}
}

// refuseKey restarts a server with a stable store that refuses the key of the required version, or
// accepts it.
func refuseKey(refuses bool) func(*Lab, *Server) {
	return func(_ *Lab, s *Server) {
		s.refusesVersionKey.Store(refuses)
		s.Restart()
	}
}

// leaveBehind stops a server, and compacts the logs of the others, so that it needs a snapshot.
func (l *Lab) leaveBehind(s *Server) {
	s.Stop()
	l.must(await(time.Minute, func() error { return l.Write(8, inTime) }))
	l.burst(50)
	for _, o := range l.Others(s) {
		l.must(o.snapshot())
	}
}

func (s *Server) snapshot() (err error) {
	for _, n := range s.nodes() {
		if failed := n.Snapshot().Error(); failed != nil {
			err = failed
		}
	}
	return err
}

// replaceDisk starts a server on a new directory.
func replaceDisk(_ *Lab, s *Server) {
	s.Wipe()
	s.Start()
}

func fsmCases() []Case {
	return append(stateCases(), []Case{
		{
			Condition: health.Replaying, Advice: "Wait for ID to apply its log", Cure: wait,
			Cause: func(l *Lab, s *Server) {
				l.burst(400)
				s.Stop()
				s.ApplyTime.Store(int64(300 * time.Millisecond))
				s.Start()
			},
		},
		{
			Condition: health.FSMLags, Advice: "speed up the state machine of ID",
			Cause: func(l *Lab, s *Server) {
				s.ApplyTime.Store(int64(2 * time.Second))
				l.burst(100)
			},
			Cure: func(_ *Lab, s *Server) { s.ApplyTime.Store(0) },
		},
		{
			Condition: health.FSMHangs, Advice: "then restart it", IsAnytime: true,
			Cause: func(_ *Lab, s *Server) { s.eachFSM(func(t *tally) { t.isStuck.Store(true) }) },
			Cure:  func(_ *Lab, s *Server) { s.Restart() },
		},
		{
			Condition: health.SnapshotsFail, Advice: "Mend the snapshots of ID",
			Cause: func(_ *Lab, s *Server) {
				s.failsSnapshots.Store(true)
				_, _ = s.snapshot(), s.snapshot() // both fail
			},
			Cure: func(l *Lab, s *Server) {
				s.failsSnapshots.Store(false)
				l.must(s.snapshot())
			},
		},
		{
			Condition: health.CatchingUp, Advice: "Wait for ID to catch up", Cure: wait,
			Cause: func(l *Lab, s *Server) {
				l.leaveBehind(s)
				s.RestoreTime.Store(int64(2 * time.Minute))
				s.Start()
			},
		},
		{
			Condition: health.NoState, Advice: phrase.RedactionNotice,
			Cause: func(l *Lab, s *Server) {
				l.leaveBehind(s)
				s.failsRestores.Store(true)
				s.Start()
			},
			Cure: func(_ *Lab, s *Server) { s.failsRestores.Store(false) },
		},
	}...)
}

// snapshotCases are the conditions in which snapshots do not bring a server up to date.
func snapshotCases() []Case {
	return []Case{
		{
			Condition: health.SnapshotTooLarge, Advice: "Give ID more disk space: has no space for the leader's snapshot",
			Cause: func(l *Lab, s *Server) {
				for _, o := range l.Others(s) {
					o.SnapshotPadding.Store(snapshotSpace)
				}
				l.leaveBehind(s)
				s.lacksSnapshotSpace.Store(true)
				s.Start()
			},
			Cure: func(_ *Lab, s *Server) { s.lacksSnapshotSpace.Store(false) },
		},
		{Condition: health.SnapshotLoop, Advice: "Raise TrailingLogs", Cause: outrun, Cure: wait},
	}
}

// outrun compacts the others' logs while a server restores a snapshot, and waits until that server
// restores the next. A passing shortage on their disks stands in for a million entries.
func outrun(l *Lab, s *Server) {
	const restoreTime = 90 * time.Second
	l.leaveBehind(s)
	s.RestoreTime.Store(int64(restoreTime))
	s.Start()
	time.Sleep(restoreTime / 3)
	l.burst(50)
	// The leader's shortage begins last and ends first, or it would hand over.
	leader := l.Leader()
	others := append(l.Others(s, leader), leader)
	for _, o := range others {
		o.lacksInodes.Store(true)
		time.Sleep(6 * time.Second)
	}
	l.burst(1)
	for _, o := range slices.Backward(others) {
		l.must(o.snapshot())
		o.lacksInodes.Store(false)
		time.Sleep(6 * time.Second)
	}
	time.Sleep(restoreTime / 3)
}

func stateCases() []Case {
	// damage adds a different number to the state of each server, or takes it away again.
	damage := func(l *Lab, sign int, servers ...*Server) {
		for i, s := range servers {
			s.eachFSM(func(t *tally) { t.sum.Add(uint64(sign * (i + 1))) })
		}
		l.compare()
	}
	return []Case{
		{
			Condition: health.Diverged, Advice: "start it on a new directory", Cure: replaceDisk,
			Cause: func(l *Lab, s *Server) { damage(l, 1, s) },
		},
		{
			Condition: health.StatesDiffer, Advice: "delete no server's data",
			Cause: func(l *Lab, _ *Server) { damage(l, 1, l.Members...) },
			Cure: func(l *Lab, _ *Server) { // the logs are intact, so a restart mends a state
				for _, s := range l.Members {
					s.Restart()
					l.Run(inTime)
				}
				l.compare()
			},
		},
		{
			Condition: health.Uncompared, Advice: "raftctl compare",
			Cause: func(_ *Lab, s *Server) {
				s.failsDigests.Store(true)
				s.Restart()
			},
			Cure: func(l *Lab, s *Server) {
				s.failsDigests.Store(false)
				l.compare()
			},
		},
	}
}

// depose makes sure that another server leads each group.
func (l *Lab) depose(s *Server) {
	for _, n := range s.nodes() {
		if n.State() == raft.Leader {
			l.must(n.LeadershipTransfer().Error())
		}
	}
	time.Sleep(time.Second)
}

func networkCases() []Case {
	renew := func(l *Lab, s *Server) {
		s.certificate.Store(l.certify(s.ID, l.ours, 100, l.ours))
		s.isDistrusted = false
	}
	return []Case{
		toggle(health.NoEntries, "a wrong MTU", func(s *Server) *atomic.Bool { return &s.dropsLargePackets }),
		{
			Condition: health.Down, Advice: "Start ID again", IsAnytime: true,
			Cause: func(_ *Lab, s *Server) { s.Stop() },
			Cure:  func(_ *Lab, s *Server) { s.Start() },
		},
		{
			Condition: health.NoLeader, Advice: "Check ID: does not answer the leader", IsAnytime: true,
			Cause: func(l *Lab, s *Server) { s.cutFrom(l.Others(s)...) },
			Cure:  func(_ *Lab, s *Server) { s.reconnect() },
		},
		{
			Condition: health.CannotForward, Advice: "Let ID connect to the leader", Cure: allowConnections,
			Cause: func(_ *Lab, s *Server) { blockConnections(s) },
		},
		{
			Condition: health.SlowNetwork, Advice: "Check ID: ",
			Cause: func(l *Lab, s *Server) {
				l.depose(s)
				s.LineDelay.Store(int64(1500 * time.Millisecond))
				s.cutFrom(l.Leader())
			},
			Cure: func(_ *Lab, s *Server) {
				s.LineDelay.Store(0)
				s.reconnect()
			},
		},
		{
			Condition: health.CertificateExpires, Advice: "Renew the certificate of ID", NeedsTLS: true, Cure: renew,
			Cause: func(l *Lab, s *Server) { s.certificate.Store(l.certify(s.ID, l.ours, 5, l.ours)) },
		},
		{
			Condition: health.CertificateRefused, Advice: "Replace the certificate of ID", NeedsTLS: true, Cure: renew,
			Cause: func(l *Lab, s *Server) {
				s.certificate.Store(l.certify(s.ID, l.other, 100, l.ours, l.other))
				s.isDistrusted = true
			},
		},
	}
}

func blockConnections(s *Server) {
	s.blocksOutgoingConnections.Store(true)
	s.disconnect()
}

func allowConnections(_ *Lab, s *Server) { s.blocksOutgoingConnections.Store(false) }

func (l *Lab) remove(s *Server) {
	l.depose(s)
	l.must(l.onLeaders(func(n *raftnode.Node) error { return n.RemoveServer(raft.ServerID(s.ID), 0, 0).Error() }))
}

// add asks the leaders to add a server, and waits briefly for the result.
func (l *Lab) add(s *Server) {
	l.must(l.onLeaders(func(n *raftnode.Node) error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		// The leader goes on after the timeout.
		_ = n.AddServer(ctx, raft.ServerID(s.ID), raft.ServerAddress(s.ID))
		return nil
	}))
}

func (l *Lab) stopStrangers() {
	for _, id := range []string{"x", "y"} {
		if s, ok := l.all.Load(id); ok {
			s.(*Server).Stop()
		}
	}
}

// bootstrapWrongly gives a server a new disk and a list of two voters. The other voter has a wrong
// address there, so no leader corrects the list.
func (l *Lab) bootstrapWrongly(s *Server) {
	l.depose(s)
	s.Wipe()
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(s.ID)
	address, trans := raft.NewInmemTransport(raft.ServerAddress(s.ID))
	l.must(raft.BootstrapCluster(conf, s.store, s.store, raft.NewInmemSnapshotStore(), trans, raft.Configuration{Servers: []raft.Server{
		{ID: conf.LocalID, Address: address}, {ID: raft.ServerID(l.Others(s)[0].ID), Address: "nowhere"},
	}}))
	s.Start()
}

func memberCases() []Case {
	return append(historyCases(), []Case{
		{Condition: health.Removed, Advice: "or add it again", Cause: (*Lab).remove, Cure: (*Lab).add},
		{
			Condition: health.Staging, Advice: "Let ID connect to the leader",
			Cure: func(l *Lab, s *Server) {
				allowConnections(l, s)
				l.add(s) // on hosts, the first call may have failed for some groups
			},
			Cause: func(l *Lab, s *Server) {
				l.remove(s)
				blockConnections(s)
				l.add(s)
			},
		},
		{
			Condition: health.VotersDiffer, Advice: "Correct the voters of ID", NeedsStore: true, Cause: (*Lab).bootstrapWrongly,
			Cure: func(l *Lab, _ *Server) {
				l.must(l.onLeaders(func(n *raftnode.Node) error {
					address, id := n.LeaderWithID()
					return n.AddVoter(id, address, 0, 0).Error()
				}))
			},
		},
		{
			Condition: health.Stranger, Advice: "Stop the server that ID refuses", Cure: func(l *Lab, _ *Server) { l.stopStrangers() },
			Cause: func(l *Lab, s *Server) {
				strangers := []*Server{l.newServer("x"), l.newServer("y")}
				l.found(strangers...)
				for _, x := range strangers {
					for _, n := range x.nodes() {
						// Only a leader does it.
						n.AddNonvoter(raft.ServerID(s.ID), raft.ServerAddress(s.ID), 0, 0)
					}
				}
			},
		},
		{
			Condition: health.OtherCluster, Advice: "Start the real ID",
			Cause: func(l *Lab, s *Server) {
				s.Wipe()
				s.cutFrom(l.Others(s)...)
				l.found(s, l.newServer("x"))
				time.Sleep(5 * time.Second)
				s.reconnect()
			},
			Cure: func(l *Lab, s *Server) {
				l.stopStrangers()
				s.join = ids(l.Members)
				replaceDisk(l, s)
			},
		},
	}...)
}

// historyCases take logs back to an earlier state, as an old image of a disk does.
func historyCases() []Case {
	return []Case{
		{
			Condition: health.LostLog, Advice: "a wrong MTU", Cure: func(_ *Lab, s *Server) { s.dropsLargePackets.Store(false) },
			Cause: func(l *Lab, s *Server) {
				l.depose(s)
				restore := s.image()
				l.Run(5 * time.Second)
				restore()
				s.dropsLargePackets.Store(true)
				s.Start()
				time.Sleep(2 * time.Second) // lets the leader find the loss with a small request
			},
		},
		{
			Condition: health.Disputing, Advice: "remove ID and add it again on a new directory",
			Cause: func(l *Lab, s *Server) {
				var restores []func()
				for _, o := range l.Others(s) {
					restores = append(restores, o.image())
				}
				l.burst(20)
				s.cutFrom(l.Others(s)...)
				for _, restore := range restores {
					restore()
				}
				for _, o := range l.Others(s) {
					o.Start()
				}
				l.must(await(time.Minute, func() error { return l.Others(s)[0].write(8, inTime) }))
				s.reconnect()
			},
			Cure: func(l *Lab, s *Server) {
				l.remove(s)
				replaceDisk(l, s)
			},
		},
	}
}
