package main

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// history is an ordinary sequence of events in a service's life, such as a restart or a join.
// Each history ends with a clean shutdown.
type history struct {
	name string
	habits
	tell func(*story)
}

// Many histories test a service with an unusual behaviour (see the habits type), and are named
// after that behaviour. Most of these histories add a new server, which must receive every command.
// If the unusual behaviour has damaged the log or a snapshot, the new server ends up with a wrong
// state.
var histories = []history{
	{"three servers write", habits{}, threeWrite},
	{"a server is alone and restarts", habits{}, aloneAgain},
	{"a server restarts without restoring", habits{}, startsWithoutRestore},
	{"a server joins by the log", habits{}, joinsByLog},
	{"a server joins by a snapshot", habits{}, joinsBySnapshot},
	{"snapshots are taken by themselves", habits{}, snapshotsByThemselves},
	{"the leadership is handed over under load", habits{}, handedOver},
	{"the leader is cut off and comes back", habits{}, cutOff},
	{"servers join, are demoted, leave", habits{configured: true}, membersChange},
	{"members change, the FSM takes no configurations", habits{}, membersChange},
	{"a server is removed while the leader stalls", habits{}, removedDuringStall},
	{"servers restart in turn", habits{}, restartInTurn},
	{"a leader that is cut off adds a server", habits{configured: true}, addsInVain},
	{"a backup is restored", habits{}, restored},
	{"a backup is restored while a follower stalls", habits{}, restoredDuringStall},
	{"unawaited commands, then Restore", habits{}, restoreAfterBurst},
	{"unawaited commands, then a transfer", habits{}, transferAfterBurst},
	{"unawaited commands, then the leader's removal", habits{}, leaveAfterBurst("RemoveServer")},
	{"unawaited commands, then the leader's demotion", habits{}, leaveAfterBurst("DemoteVoter")},
	{"unawaited commands, then Barrier", habits{}, barrierAfterBurst},
	{"a server is recovered alone", habits{}, recovered},
	{"callers use one buffer", habits{reusesBuffer: true}, joinsByLog},
	{"the FSM changes commands", habits{changesCommands: true}, joinsByLog},
	{"the FSM asks raft", habits{asksFromFSM: true}, threeWrite},
	{"Restore waits until all snapshots are released", habits{locksState: true}, restored},
	{"Persist leaves the sink open", habits{leavesSinkOpen: true}, joinsBySnapshot},
	{"the FSM takes batches", habits{batches: true}, joinsBySnapshot},
	{"many write at once", habits{}, manyAtOnce},
	{"the LogStore takes few entries at a time", habits{smallWrites: true}, manyAtOnce},
	{"the LogStore takes no gaps", habits{noGaps: true}, joinsBySnapshot},
	{"a backup is restored, the LogStore takes no gaps", habits{noGaps: true}, restored},
	{"the LogStore has a cache", habits{cachesLogs: true}, handedOver},
	{"the StableStore knows three keys", habits{threeKeys: true}, threeWrite},
	{"the disk is full when a leader is elected", habits{fullAtFirst: true}, threeWrite},
	{"snapshots are named when closed", habits{namesLate: true}, restored},
	{"Consumer makes a channel and a goroutine", habits{tapsAnew: true}, threeWrite},
	{"the transport has no pipelines", habits{noPipelines: true}, threeWrite},
	{"pipelines break", habits{brokenPipelines: true}, threeWrite},
	{"the transport packs snapshots", habits{packsSnapshots: true}, joinsBySnapshot},
	{"the transport is closed before Shutdown", habits{hangsUpFirst: true}, threeWrite},
	{"a heartbeat is in flight at Shutdown", habits{}, stopsDuringHeartbeat},
	{"the transport has only what it must", habits{bareTransport: true}, handedOver},
	{"messages carry no names", habits{namesNobody: true, bareTransport: true}, handedOver},
	{"the transport encodes addresses", habits{encodesPeers: true}, threeWrite},
	{"the transport reuses requests", habits{reusesRequests: true}, handedOver},
	{"the LogStore could track the commit index", habits{tracksCommit: true}, aloneAgain},
	{"a snapshot follows a restore, FirstIndex is in the gap", habits{countsFirst: true}, proven(restored)},
	{"increments: servers join", increments, proven(joinsBySnapshot)},
	{"increments: a follower is overtaken", increments, proven(overtaken)},
	{"increments: the StableStore knows three keys", habits{incremental: true, threeKeys: true}, proven(overtaken)},
	{"increments: a follower refuses a snapshot once", increments, proven(refusedByFollower)},
	{"increments: a backup is restored", increments, proven(restored)},
	{"increments: the LogStore reads ranges", habits{incremental: true, readsRanges: true}, proven(restored)},
	{"increments: a server is recovered", increments, proven(recovered)},

	// hashicorp/raft fails the remaining histories.
	{"increments: a snapshot is taken for a follower", increments, proven(takenForPeer)},
	{"increments: the log is full", increments, proven(logFull)},
	{"increments: the disk is full", increments, proven(diskFull)},
	{"increments: an archive is restored", increments, proven(archiveRestored)},
	{"increments: a restore is refused", increments, proven(refusedByLeader)},
	{"increments: a restore is lost", increments, proven(restoreLost)},
	{"increments: a restore is lost, the LogStore reads ranges", habits{incremental: true, readsRanges: true}, proven(restoreLost)},
	{"increments: a switchover", increments, proven(switchedOver)},
	{"increments: a switchover is cancelled", increments, proven(switchoverCancelled)},
	{"new chains: a restore is refused", newChains, proven(refusedByLeader)},
	{"new chains: a switchover", newChains, proven(switchedOver)},
	{"new chains: a switchover is cancelled", newChains, proven(switchoverCancelled)},
}

var (
	increments = habits{incremental: true}
	newChains  = habits{incremental: true, wholeAfterRestore: true}
)

func threeWrite(s *story) {
	all := s.cluster("a", "b", "c")
	s.write(20, all...)
	s.leader(all...).snapshot()
	s.write(5, all...)
	s.agree(all...)
	for _, v := range all {
		v.look()
	}
}

func stopsDuringHeartbeat(s *story) {
	all := s.cluster("a", "b", "c")
	s.write(5, all...)
	l := s.leader(all...)
	l.trans.isSlow.Store(true)
	time.Sleep(300 * time.Millisecond)
	l.stop()
	s.write(5, without(all, l)...)
}

func aloneAgain(s *story) {
	a := s.cluster("a")[0]
	s.write(20, a)
	a.snapshot()
	s.write(5, a)
	a.stop()
	a.start()
	a.look()
	s.write(5, a)
	a.look()
	s.agree(a)
}

func startsWithoutRestore(s *story) {
	a := s.cluster("a")[0]
	s.write(20, a)
	a.snapshot()
	a.stop()
	a.conf.NoSnapshotRestoreOnStart = true
	a.start()
	s.write(5, a)
	s.agree(a)
}

func joinsByLog(s *story) { join(s, func(*service) {}) }

func joinsBySnapshot(s *story) { join(s, (*service).snapshot) }

// join adds a second server to a cluster of one and makes the new server the leader. That leader
// then brings a third server up to date.
func join(s *story, before func(*service)) {
	a := s.cluster("a")[0]
	s.write(200, a)
	before(a)
	b, c := s.service("b").start(), s.service("c").start()
	a.member("AddVoter", b)
	s.agree(a, b)
	s.must("LeadershipTransfer", a.ask("LeadershipTransfer", "", a.LeadershipTransfer))
	s.write(1, b)
	before(b)
	b.member("AddNonvoter", c)
	s.write(5, b)
	s.agree(a, b, c)
}

func snapshotsByThemselves(s *story) {
	a := s.service("a")
	a.conf.SnapshotInterval, a.conf.SnapshotThreshold = time.Second, 20
	a.start(raft.Server{ID: a.id, Address: a.addr})
	s.write(100, a)
	s.soon("snapshot", func() error {
		// With a threshold of 20, up to 19 of the 100 writes may be newer than the last snapshot.
		if first, _ := a.disk.bounds(); first < 70 {
			return fmt.Errorf("the log begins at %d", first)
		}
		return nil
	})
}

func handedOver(s *story) {
	all := s.cluster("a", "b", "c")
	for range 3 {
		l := s.leader(all...)
		var clients sync.WaitGroup
		for range 4 {
			clients.Go(func() {
				for l.apply() == nil {
				}
			})
		}
		time.Sleep(20 * time.Millisecond)
		_ = l.ask("LeadershipTransfer", "", l.LeadershipTransfer)
		clients.Wait()
	}
	s.write(5, all...)
	s.agree(all...)
}

func manyAtOnce(s *story) {
	a := s.cluster("a")[0]
	s.write(1, a)
	answers := make(chan error)
	for range 500 {
		go func() { answers <- a.apply() }()
	}
	for range 500 {
		s.must("Apply", <-answers)
	}
	b := s.service("b").start()
	a.member("AddNonvoter", b)
	s.write(5, a)
	s.agree(a, b)
}

func cutOff(s *story) {
	all := s.cluster("a", "b", "c")
	s.write(5, all...)
	old := s.leader(all...)
	s.net.cut(old.addr, true)
	_ = old.apply() // cannot reach any follower
	s.write(5, without(all, old)...)
	s.net.cut(old.addr, false)
	s.write(5, without(all, old)...)
	s.agree(all...)
}

func membersChange(s *story) {
	all := s.cluster("a", "b", "c")
	s.write(5, all...)
	d := s.service("d").start()
	l := s.leader(all...)
	l.member("AddNonvoter", d)
	l.member("AddVoter", d)
	l.member("DemoteVoter", d)
	l.member("RemoveServer", d)
	s.write(5, l)
	l.member("RemoveServer", l)
	rest := without(all, l)
	s.write(5, rest...)
	s.agree(rest...)
}

// restartInTurn restarts each server while the others write. Every new leader waits for a barrier
// and verifies its leadership, as services do before they serve reads.
func restartInTurn(s *story) {
	all := s.warmCluster()
	s.snapshotAll(all)
	for _, v := range all {
		v.stop()
		l := s.leader(without(all, v)...)
		s.must("Barrier", l.ask("Barrier", "", func() raft.Future { return l.Barrier(0) }))
		s.must("VerifyLeader", l.ask("VerifyLeader", "", l.VerifyLeader))
		s.write(5, l)
		v.start()
		s.agree(all...)
	}
}

// removedDuringStall lets the followers commit a configuration long before the leader stores it.
func removedDuringStall(s *story) {
	all := s.warmCluster()
	l, d := all[0], s.service("d").start()
	l.member("AddNonvoter", d)
	l.disk.stallsOnce.Store(true)
	l.member("RemoveServer", d)
	s.write(5, all...)
	s.agree(all...)
}

// addsInVain makes a leader store a configuration that the next leader replaces.
func addsInVain(s *story) {
	all := s.warmCluster()
	old := all[0]
	s.net.cut(old.addr, true)
	err := old.ask("AddNonvoter", "d", func() raft.Future { return old.AddNonvoter("d", addressOf("d"), 0, 0) })
	s.must("AddNonvoter fails", differs(true, err != nil))
	s.write(5, all[1:]...)
	s.net.cut(old.addr, false)
	s.agree(all...)
}

func restored(s *story) {
	all := s.cluster("a", "b", "c")
	s.write(5, all...)
	l := s.leader(all...)
	state := l.backup()
	then := len(s.written)
	s.write(5, l)
	s.must("Restore", l.restore(state))
	s.written = s.written[:then]
	s.write(5, all...)
	s.agree(all...)
}

// restoredDuringStall makes a snapshot reach a follower that is still writing committed entries.
func restoredDuringStall(s *story) {
	all := s.warmCluster()
	l := all[0]
	state := l.backup()
	then := len(s.written)
	all[2].disk.stallsOnce.Store(true)
	s.write(2, l)
	s.must("Restore", l.restore(state))
	s.written = s.written[:then]
	s.write(5, all...)
	s.agree(all...)
}

func recovered(s *story) {
	all := s.cluster("a", "b", "c")
	s.write(20, all...)
	s.agree(all...)
	all[0].snapshot()
	s.write(5, all...)
	s.agree(all...)
	for _, v := range all {
		v.stop()
	}
	a := all[0]
	a.recover()
	a.start()
	s.write(5, a)
	s.agree(a)
}
