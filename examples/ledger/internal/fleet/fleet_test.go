package fleet

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

func (w *world) report() *Report { return w.running()[0].fleet().Report(w.Context()) }

func (w *world) mayStop(m *machine) bool {
	return slices.ContainsFunc(w.report().Hosts, func(h HostReport) bool { return h.ID == m.id && h.MayStop })
}

func (w *world) retire(machines ...*machine) {
	for _, m := range machines {
		w.await(func() error { return w.running()[0].fleet().SetRetired(w.within(time.Minute), m.id, true) })
	}
}

// checkKept checks that a host stores a replica, does not serve it, and reports it.
func (w *world) checkKept(m *machine, shard string) {
	w.Helper()
	f, report := m.fleet(), w.report()
	if !slices.Contains(f.Host.Groups(), shard) || f.servingReplica(shard) != nil || !errors.Is(f.lastReconcile.Load().pendingByGroup[shard], errNeedsOperator) ||
		!slices.ContainsFunc(report.Troubles, func(t Trouble) bool { return t.Host == m.id && t.Group == shard }) || w.mayStop(m) {
		w.Fatalf("%s has erased its copy, serves it or does not report it: %+v", m.id, report)
	}
}

func TestFleetGrowsShrinksAndHeals(t *testing.T) {
	inWorld(t, 5, 8, func(w *world) {
		stop := w.load()
		defer stop()
		hosts, added := w.machines(), w.add("")
		if w.settle(); len(added.fleet().Host.Groups()) < 2 {
			w.Error("the new host has got no shard")
		}
		if w.retire(hosts[3]); w.mayStop(hosts[3]) {
			w.Error("a host may stop although it has replicas")
		}
		if w.settle(); !w.mayStop(hosts[3]) {
			w.Error("a retired host without replicas may not stop")
		}
		w.wipe(hosts[0])
		w.start(hosts[0])
		w.settle()
		w.kill(hosts[1], hosts[4]) // These are a whole zone.
		w.settle()
		w.start(hosts...)
		w.settle()
		stop()
		w.verify()
	})
}

// The smallest fleet cannot spare a member, but a new host needs the dead one's address.
func TestNewHostTakesTheAddressOfADeadOne(t *testing.T) {
	needSlow(t)
	inWorld(t, 3, 2, func(w *world) {
		dead := w.machines()[2]
		w.scrap(dead)
		w.add(dead.address)
		w.verify()
	})
}

func TestHostReturnsWithANewDiskAndAddress(t *testing.T) {
	needSlow(t)
	inWorld(t, 4, 1, func(w *world) {
		moved := w.machines()[2]
		w.wipe(moved)
		moved.address = "elsewhere"
		w.start(moved)
		time.Sleep(30 * time.Second)
		w.mustFail(moved.fleet().lastReconcile.Load().pendingByGroup[w.directory], "its old address, or a new ID")
		w.verify()
	})
}

// Hosts that swap places keep their configured addresses in the directory.
func TestEveryHostRoutesAfterASwapOfAddresses(t *testing.T) {
	needSlow(t)
	inWorld(t, 5, 8, func(w *world) {
		hosts := w.machines()
		w.kill(hosts...)
		hosts[3].address, hosts[4].address = hosts[4].address, hosts[3].address
		w.start(hosts...)
		w.settle()
		w.kill(hosts[0]) // A restart makes the host forget the endpoints.
		w.start(hosts[0])
		w.settle()
		for _, shard := range w.shards {
			if with, _ := w.holders(shard); slices.Contains(with, hosts[3]) {
				w.await(func() error {
					return w.onLeader(shard, func(n *raftnode.Node) error {
						if s := n.Status(); s.ID != hosts[3].id {
							return n.LeadershipTransferToServer(hosts[3].id, findMember(s, hosts[3].id).Address).Error()
						}
						return nil
					})
				})
			}
		}
		w.writeEverywhere()
		w.retire(hosts[3])
		w.verify()
	})
}

// No host calls the new seeds, so only the operator can tell them of the fleet.
func TestNewHostsAtAllSeedsJoinThroughAFurtherSeed(t *testing.T) {
	needSlow(t)
	inWorld(t, 7, 1, func(w *world) {
		hosts := w.machines()
		w.retire(hosts[:3]...)
		w.settle()
		for _, old := range hosts[:3] {
			w.scrap(old)
		}
		time.Sleep(3 * deadAfter)
		for _, old := range hosts[:3] {
			w.add(old.address)
		}
		time.Sleep(10 * time.Second)
		w.mustFail(w.seed().lastReconcile.Load().pendingByGroup[w.directory], "as a further seed")
		if w.seed().Report(w.Context()).HasFleet {
			w.Error("the report claims that the new seed knows a fleet")
		}
		last := w.machines()[6]
		w.kill(last)
		w.furtherSeeds = []string{hosts[3].address}
		w.start(last)
		w.verify()
	})
}

func TestReplicaOnALowDiskIsSound(t *testing.T) {
	leader := raft.Status{Problems: []raft.Problem{{Server: "a", Condition: "disk_low"}, {Server: "a", Condition: "snapshots_fail"}}}
	for _, id := range []raft.ServerID{"a", "b", "c"} {
		leader.Members = append(leader.Members, raft.Member{ID: id, Voter: true})
	}
	if !isHealthyVoter(leader, "a") {
		t.Error("a replica on a low disk is not healthy")
	}
}

// Two voters have died too recently for the leader to know.
func TestRetirementNeverCostsTheDirectoryItsMajority(t *testing.T) {
	inWorld(t, 5, 1, func(w *world) {
		leader := w.seed().Host.Node(w.directory).Status().Leader.ID
		others := slices.DeleteFunc(w.machines(), func(m *machine) bool { return m.id == leader })
		f := w.machines()[slices.IndexFunc(w.machines(), func(m *machine) bool { return m.id == leader })].fleet()
		w.must(f.lockReplicas(w.Context()))
		defer f.unlockReplicas()
		w.retire(others[0])
		w.kill(others[1:3]...)
		v, err := f.readDirectory(w.Context())
		w.must(err)
		w.must((&reconcilePass[tally]{Fleet: f, directory: v}).reconcileDirectoryMembers(w.Context(), f.replicas.get(w.directory)))
		_, err = f.readDirectory(w.Context())
		w.must(err)
	})
}

// The backup of another fleet has hosts of the same IDs.
func TestClientsAreNeverSentToAnotherFleet(t *testing.T) {
	inWorld(t, 4, 1, func(w *world) {
		with, without := w.holders(w.shards[0])
		for _, m := range with {
			w.must(m.fleet().lockReplicas(w.Context())) // The host cannot correct its record.
			defer m.fleet().unlockReplicas()
			w.must(m.fleet().applyDirectoryCommand(w.Context(), register{m.id, m.zone, "http://production", hashAddress("production")}))
		}
		time.Sleep(10 * time.Second)
		w.must(w.write(without[0], w.shards[0]))
	})
}

func TestPlacementSpreadsAndMovesLittle(t *testing.T) {
	var hosts []eligibleHost
	for i := range 6 {
		hosts = append(hosts, eligibleHost{raft.ServerID(fmt.Sprint("h", i)), fmt.Sprint(i % 3)})
	}
	load := map[raft.ServerID]int{}
	for i := range 256 {
		before := chooseDesiredHosts(fmt.Sprint(i), hosts[:5])
		for _, id := range chooseDesiredHosts(fmt.Sprint(i), hosts) {
			if load[id]++; id != "h5" && !slices.Contains(before, id) {
				t.Errorf("a new host has moved the shard %d to the old host %s", i, id)
			}
		}
	}
	for i, h := range hosts[:3] {
		if n := load[h.id]; n+load[hosts[i+3].id] != 256 || n < 100 || n > 156 {
			t.Errorf("the hosts have %v replicas", load)
		}
	}
}

// Invariant 1.
func TestEmptyDisksFoundNothing(t *testing.T) {
	inEmptyWorld(t, 3, 1, func(w *world) {
		time.Sleep(2 * deadAfter)
		w.mustFail(w.machines()[1].fleet().Init(w.Context()), "only the first seed")
		w.kill(w.machines()[2])
		w.mustFail(w.seed().Init(w.within(time.Minute)), "may have a fleet")
		if w.count("found") > 0 {
			w.Error("a group was founded")
		}
	})
}

func TestNewHostAtASeedsAddressSaysWhyItWaits(t *testing.T) {
	needSlow(t)
	inWorld(t, 4, 1, func(w *world) {
		w.scrap(w.machines()[0])
		f := w.add("at-h1").fleet()
		w.mustFail(f.Init(w.within(deadAfter)), "at-h1 is the address of h1")
		if report := f.Report(w.Context()); !report.IsShutOut || !strings.Contains(report.Standstill, "the address of h1") {
			w.Errorf("the report lacks the cause: %+v", report)
		}
		w.await(func() error { return f.Init(w.Context()) })
	})
}

func TestRefoundSaysThatItsHostHasFoundNoFleet(t *testing.T) {
	inEmptyWorld(t, 3, 1, func(w *world) {
		w.mustFail(w.seed().Refound(w.within(time.Minute), w.shards[0]), "cannot read the directory: no answering host has a fleet")
	})
}

// Invariant 1: a lost shard stays away until the operator founds and restores it.
func TestLostShardAwaitsTheOperator(t *testing.T) {
	needSlow(t)
	inWorld(t, 7, 1, func(w *world) {
		shard := w.shards[0]
		archive, err := w.backUp(shard)
		w.must(err)
		w.mustFail(w.seed().Refound(w.Context(), shard), "have a copy")
		with, _ := w.holders(shard)
		w.wipe(with...)
		w.start(with...)
		time.Sleep(2 * deadAfter)
		w.must(w.seed().Init(w.within(time.Minute)))
		if report := w.report(); !slices.Equal(report.NoCopy, w.shards) {
			w.Fatalf("the shard was founded again, or its loss is not reported: %+v", report)
		}
		w.must(w.seed().Refound(w.within(time.Minute), shard))
		w.await(func() error { return w.restore(shard, archive) })
		w.verify()
	})
}

// withEarlyBackup founds a fleet, and passes on a backup of its directory without any shard.
func withEarlyBackup(t *testing.T, hosts int, test func(w *world, archive []byte)) {
	inEmptyWorld(t, hosts, 1, func(w *world) {
		w.must(w.seed().bootstrapDirectory(w.Context()))
		time.Sleep(20 * time.Second)
		w.retire(w.machines()[0]) // The first seed keeps no shard.
		archive, err := w.backUp(w.directory)
		w.must(err)
		w.must(w.seed().Init(w.within(5 * time.Minute)))
		w.settle()
		w.writeEverywhere()
		test(w, archive)
	})
}

// Invariant 1.
func TestForgottenShardIsKept(t *testing.T) {
	needSlow(t)
	withEarlyBackup(t, 4, func(w *world, archive []byte) {
		erased := w.count("erase")
		w.await(func() error { return w.restore(w.directory, archive) })
		if w.verify(); w.count("erase") > erased {
			w.Error("a replica was erased")
		}
	})
}

// Invariant 2.
func TestForgottenShardIsNotFoundedAgain(t *testing.T) {
	needSlow(t)
	withEarlyBackup(t, 8, func(w *world, archive []byte) {
		with, _ := w.holders(w.shards[0])
		w.kill(with...)
		w.await(func() error { return w.restore(w.directory, archive) })
		for range 2 { // The hosts are silent, and then dead.
			w.mustFail(w.seed().Init(w.within(time.Minute)), "does not answer")
			time.Sleep(2 * deadAfter)
		}
		w.retire(with...)
		w.mustFail(w.seed().Init(w.within(time.Minute)), "call refound")
		w.start(with...)
		w.must(w.seed().Init(w.within(5 * time.Minute)))
		w.verify()
	})
}

// Invariant 2: only the calls of the leaders tell the seeds that the fleet exists.
func TestWipedSeedsFindTheirFleet(t *testing.T) {
	needSlow(t)
	inWorld(t, 7, 1, func(w *world) {
		seeds := w.machines()[:3]
		w.retire(seeds...)
		w.settle()
		w.wipe(seeds...)
		w.start(seeds...)
		w.must(w.seed().Init(w.within(5 * time.Minute)))
		w.verify()
	})
}

// Invariant 3: too few hosts are left, and an operator takes one out of the shard by hand.
func TestCopiesStayUntilThreeOthersAreSound(t *testing.T) {
	needSlow(t)
	inWorld(t, 3, 1, func(w *world) {
		retired := w.machines()[2]
		w.retire(retired)
		time.Sleep(deadAfter)
		if s := w.seed().Host.Node(w.shards[0]).Status(); countVoters(s) != 3 {
			w.Fatalf("the members are %v", s.Members)
		}
		w.must(w.onLeader(w.shards[0], func(n *raftnode.Node) error { return n.HaveServerRemoved(w.Context(), retired.id) }))
		if time.Sleep(deadAfter); w.count("erase") > 0 || w.mayStop(retired) {
			w.Fatal("the third copy was erased, or its host may stop")
		}
		w.add("")
		w.verify()
	})
}

func TestDiscardNamesForceForAReplicaThatDoesNotRun(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		f, shard := w.seed(), w.shards[0]
		w.must(f.replicas.get(shard).stop())
		w.mustFail(f.Discard(w.Context(), shard, false), "force=true erases it anyway")
	})
}

// Invariant 3.
func TestOnlyAnOperatorDiscardsADamagedReplica(t *testing.T) {
	needSlow(t)
	inWorld(t, 5, 1, func(w *world) {
		shard := w.shards[0]
		with, _ := w.holders(shard)
		victim := with[0]
		w.mustFail(victim.fleet().Discard(w.Context(), shard, true), "not reported")
		w.writeEverywhere()
		w.must(victim.fleet().Host.Node(shard).Snapshot().Error())
		w.kill(victim)
		states, err := filepath.Glob(filepath.Join(victim.dir, "groups", "0*", "snapshots", "*", "state.bin"))
		w.must(err)
		for _, state := range states {
			w.must(os.WriteFile(state, []byte("damaged"), 0o600))
		}
		w.start(victim)
		time.Sleep(deadAfter)
		w.checkKept(victim, shard)
		w.retire(victim)
		time.Sleep(deadAfter)
		w.checkKept(victim, shard)

		w.kill(with[1:]...)
		time.Sleep(10 * time.Second)
		w.mustFail(victim.fleet().Discard(w.Context(), shard, false), "last copy")
		w.start(with...)
		w.await(func() error { return victim.fleet().Discard(w.Context(), shard, false) })
		w.verify()
	})
}

// loseWrites lets two hosts of the shard return from old images of their disks. The third is down,
// and has the last copy of some writes.
func (w *world) loseWrites() (with []*machine) {
	with, _ = w.holders(w.shards[0])
	images := []string{w.TempDir(), w.TempDir()}
	w.kill(with[:2]...)
	for i, image := range images {
		w.must(os.CopyFS(image, os.DirFS(with[i].dir)))
	}
	w.start(with...)
	for range 3 {
		w.writeEverywhere()
	}
	time.Sleep(time.Second)
	w.kill(with...)
	with[0].dir, with[1].dir = images[0], images[1]
	w.start(with[:2]...)
	return with
}

// Invariant 3.
func TestShardIsRecoveredFromItsKeptCopy(t *testing.T) {
	needSlow(t)
	inWorld(t, 7, 1, func(w *world) {
		shard, last := w.shards[0], w.loseWrites()[2]
		time.Sleep(3 * deadAfter)
		others, _ := w.holders(shard)
		w.start(last)
		time.Sleep(2 * deadAfter)
		w.checkKept(last, shard)
		w.kill(w.machines()...)
		w.must(w.recoverFrom("-group", shard, last.dir))
		w.start(w.machines()...)
		for _, m := range others {
			w.await(func() error { return m.fleet().Discard(w.Context(), shard, false) })
		}
		w.verify()
	})
}

// Invariant 3: the host with the last copy returns at once, or only after it has been replaced.
func TestDisputingReplicaOutlastsItsRetirement(t *testing.T) {
	needSlow(t)
	for _, absence := range []time.Duration{20 * time.Second, 3 * deadAfter} {
		t.Run(absence.String(), func(t *testing.T) {
			inWorld(t, 7, 1, func(w *world) {
				with := w.loseWrites()
				time.Sleep(absence)
				w.start(with[2])
				w.retire(with[2])
				time.Sleep(2 * deadAfter)
				w.checkKept(with[2], w.shards[0])
				for range 4 { // The leader's log becomes the longer one.
					w.writeEverywhere()
				}
				if w.kill(with[2]); w.mayStop(with[2]) {
					w.Error("a silent host passes for one without a copy")
				}
				w.start(with[2])
				time.Sleep(deadAfter)
				w.checkKept(with[2], w.shards[0])
			})
		})
	}
}

// Invariant 3: a shard is recovered from a stale copy, and its majority returns with later writes.
func TestMistakenRecoveryErasesNothing(t *testing.T) {
	needSlow(t)
	inWorld(t, 5, 1, func(w *world) {
		shard := w.shards[0]
		with, _ := w.holders(shard)
		acks := w.acks.get(shard)
		time.Sleep(time.Second)
		w.kill(with[0])
		w.writeEverywhere()
		w.kill(with...)
		w.must(w.recoverFrom("-group", shard, with[0].dir))
		w.start(with...)
		time.Sleep(deadAfter)
		for _, m := range with[1:] {
			w.checkKept(m, shard)
			w.must(m.fleet().Discard(w.Context(), shard, false))
		}
		w.acks.set(shard, acks)
		w.verify()
	})
}

// Invariant 3: the terms of two recoveries do not say which is right.
func TestRivalGroupsAreDiscardedOnlyByForce(t *testing.T) {
	needSlow(t)
	inWorld(t, 3, 1, func(w *world) {
		shard, hosts := w.shards[0], w.machines()
		w.kill(hosts...)
		for _, m := range hosts[:2] {
			w.must(w.recoverFrom("-group", shard, m.dir))
		}
		w.start(hosts...)
		time.Sleep(deadAfter)
		for _, m := range hosts[:2] {
			if own := m.fleet().replicas.get(shard).status(); own.Role != raft.RoleLeader {
				w.Errorf("the group on %s does not serve: %+v", m.id, own)
			}
			w.mustFail(m.fleet().Discard(w.Context(), shard, false), shard)
		}
		w.must(hosts[0].fleet().Discard(w.Context(), shard, true))
	})
}

// A recovery draws its term at random, so a higher term alone does not make it the later one.
func TestSeparateRecoveriesDoNotSupersedeEachOther(t *testing.T) {
	needSlow(t)
	const before = 2
	var terms []uint64
	for range 100 {
		conf, store := raft.DefaultConfig(), raft.NewInmemStore()
		conf.LocalID, conf.LogOutput = "a", io.Discard
		address, trans := raft.NewInmemTransport("a")
		alone := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: address}}}
		err := store.StoreLog(&raft.Log{Index: 1, Term: before, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(alone)})
		var entry raft.Log
		if err := errors.Join(err, raft.RecoverCluster(conf, nil, store, store, raft.NewInmemSnapshotStore(), trans, alone), store.GetLog(2, &entry)); err != nil {
			t.Fatal(err)
		}
		terms = append(terms, entry.Term)
	}
	low, high := slices.Min(terms), slices.Max(terms)
	if !wasRecoveredSince(low, before) {
		t.Errorf("a recovery from term %d to %d goes unnoticed", before, low)
	}
	if wasRecoveredSince(high, low) {
		t.Errorf("the recovery to term %d passes for a later one than that to %d", high, low)
	}
}

// The cut leader's log is longer than the next leader's, but only by unacknowledged writes.
func TestCutLeaderRejoinsByItself(t *testing.T) {
	needSlow(t)
	inWorld(t, 5, 1, func(w *world) {
		with, _ := w.holders(w.shards[0])
		cut := with[slices.IndexFunc(with, func(m *machine) bool { return m.fleet().Host.Node(w.shards[0]).State() == raft.Leader })]
		w.Isolate(cut.address)
		for range 20 {
			go w.write(cut, w.shards[0])
		}
		time.Sleep(3 * deadAfter)
		w.Reconnect(cut.address)
		w.verify()
	})
}

// Invariant 4: a host whose pass has decided to erase finds that its replica is in use again.
func TestReplicaThatWasAddedAgainIsNotErased(t *testing.T) {
	needSlow(t)
	inWorld(t, 3, 1, func(w *world) {
		f, shard := w.seed(), w.shards[0]
		w.must(f.lockReplicas(w.Context()))
		seen := f.replicas.get(shard).status()
		w.writeEverywhere()
		w.mustFail(f.Discard(w.within(time.Second), shard, true), "deadline")
		w.mustFail(f.eraseIfUnchanged(shard, seen, "it has moved"), "is not erased")
		f.unlockReplicas()
		w.verify()
	})
}

// Invariant 5: a move is due, when all hosts stop, and too few return for the directory.
func TestShardsServeAndStayWithoutTheDirectory(t *testing.T) {
	needSlow(t)
	inWorld(t, 9, 1, func(w *world) {
		shard := w.shards[0]
		with, without := w.holders(shard)
		w.retire(with[0])
		time.Sleep(10 * time.Second)
		targets := chooseDesiredHosts(shard, w.seed().localDirectory().eligibleHosts())
		next := without[slices.IndexFunc(without, func(m *machine) bool { return slices.Contains(targets, m.id) })]
		w.kill(w.machines()...)
		changes := w.count("change")
		w.start(append(with, next)...)
		time.Sleep(2 * deadAfter)
		w.kill(with[0])
		w.writeEverywhere()
		if report := w.report(); report.Standstill == "" || len(report.Hosts) != 9 || w.count("change") > changes {
			w.Errorf("a replica has moved, or the report is wrong: %+v", report)
		}
		w.kill(with[1])
		time.Sleep(10 * time.Second)
		isMissed := func(h HostReport) bool { return h.ID == with[1].id && slices.Equal(h.Replicas, w.shards) }
		if report := w.report(); !slices.Equal(report.NoMajority, w.shards) || !slices.ContainsFunc(report.Hosts, isMissed) {
			w.Errorf("the lost majority is not reported: %+v", report)
		}
		w.start(w.machines()...)
		w.verify()
	})
}

// Half of the hosts are lost, and raftctl recover is all that the operator runs.
func TestRecoveredGroupsRegrow(t *testing.T) {
	needSlow(t)
	inWorld(t, 6, 6, func(w *world) {
		hosts := w.machines()
		time.Sleep(time.Second)
		w.kill(hosts...)
		for _, i := range []int{0, 1, 3} {
			w.scrap(hosts[i])
		}
		w.must(w.recoverFrom(hosts[2].dir, hosts[4].dir, hosts[5].dir))
		w.start(w.machines()...)
		w.verify()
	})
}

// No seed and no shard leads to the host from which the directory is recovered.
func TestHostsFindARecoveredDirectory(t *testing.T) {
	needSlow(t)
	inEmptyWorld(t, 4, 1, func(w *world) {
		w.must(w.seed().bootstrapDirectory(w.Context()))
		time.Sleep(20 * time.Second)
		hosts := w.machines()
		w.kill(hosts...)
		w.must(w.recoverFrom("-group", w.directory, hosts[3].dir))
		w.start(hosts[3])
		time.Sleep(10 * time.Second)
		w.start(hosts...)
		time.Sleep(time.Minute)
		w.must(w.seed().Init(w.within(5 * time.Minute)))
		w.verify()
	})
}

func TestAnotherNumberOfShardsIsRefused(t *testing.T) {
	inWorld(t, 3, 1, func(w *world) {
		seed := w.machines()[0]
		reopen := func() (*Fleet[tally], error) {
			w.Reconnect(seed.address)
			c := w.config(seed)
			c.Shards = 2
			return Open(c, tallies)
		}
		w.kill(seed)
		_, err := reopen()
		w.mustFail(err, "does not have 2 shards")
		w.wipe(seed)
		f, err := reopen()
		w.must(err)
		defer f.Host.Close(w.Context())
		w.mustFail(f.Init(w.within(time.Minute)), "does not have 2 shards")
	})
}
