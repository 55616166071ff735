package raftadmin

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

const seatAddress, otherAddress = "10.0.0.3:7000", "10.0.0.0:7000"

// withMover adds the answer of an n3 that has just started at otherAddress.
func (c cluster) withMover() cluster {
	s := healthy(3).leaderless()[2].status
	s.Address = otherAddress
	return append(c, statusAnswer{address: otherAddress, status: s, isNamed: true})
}

// withOldMachine adds the answer of the machine that n3 has replaced. It has the longest log and
// the highest term.
func (c cluster) withOldMachine() cluster {
	return c.withMover().change(4, func(s *raft.Status) {
		s.Members[2].Address, s.Term, s.LastIndex, s.CommitIndex = otherAddress, 9, 90_000, 100
	})
}

// refusing lets n1 report that it does not take the server at other for n3.
func (c cluster) refusing(configured, other string) cluster {
	return c.refusingBecause("so on", configured, other)
}

func (c cluster) refusingBecause(reason, configured, other string) cluster {
	text := fmt.Sprintf("refused: %v but %s", phrase.Claim{ID: "n3", Configured: configured, Other: other}, reason)
	return c.change(1, func(s *raft.Status) {
		s.Problems = []raft.Problem{{Server: s.ID, Condition: health.Stranger.String(), Error: text}}
	})
}

func printed(t *testing.T, v verdict) string {
	var text strings.Builder
	must(t, v.Write(&text))
	return text.String()
}

func TestJudgeClaims(t *testing.T) {
	const (
		cases   = "If n3 was replaced, stop the old machine at 10.0.0.0:7000, and keep its files. Only if n3 has moved from 10.0.0.3:7000 to 10.0.0.0:7000, "
		command = cases + "run: raftctl remove n3 10.0.0.2:7000 && raftctl add n3 10.0.0.0:7000 10.0.0.2:7000\n"
		caution = "last seen at 10.0.0.0:7000. Check that it is still there before you remove anything, and keep it running"
		manual  = cases + "see docs/guides/members.md#a-move-is-refused"
	)
	down := func() cluster { return healthy(3).dead(3) }
	restarted := func(s *raft.Status) { s.CommitIndex = 0 }
	for _, tt := range []struct {
		about   string
		cluster cluster
		text    []string // parts of the printed report; nil if it must not mention a claim
	}{
		{"the member runs", healthy(3).withOldMachine(), []string{command}},
		{"the member is down", down().withOldMachine(), []string{command, "does not answer: "}},
		{"a refusal alone", down().refusing(seatAddress, otherAddress), []string{caution, command}},
		{"a server that has not asked", down().refusingBecause(phrase.NotAsked, seatAddress, otherAddress), []string{
			"has not asked to be moved through a join list. If it is a copy, stop that machine.", cases + "start it with a join list that names a running member, or run: raftctl remove n3"}},
		{"a refused server with the member's configuration", down().withMover().refusing(seatAddress, otherAddress), []string{command, "has the ID of another"}},
		{"a non-voter", down().withOldMachine().change(2, func(s *raft.Status) { s.Members[2].Voter = false }), []string{cases + "call AddNonvoter"}},
		{"no leader", healthy(3).leaderless().withOldMachine(), []string{manual, "waits for a majority"}},
		{"no majority", down().dead(2).leaderless().change(1, restarted).withOldMachine().refusing(seatAddress, otherAddress), []string{manual, "n2 and n3 are missing"}},
		{"a former leader's refusal of an address that the server has left", healthy(3).leaderless().withOldMachine().refusing(seatAddress, "10.0.0.9:7000"), []string{manual}},
		{"no majority, and no refusal yet", down().dead(2).leaderless().withOldMachine(), []string{"do not agree", "n2 and n3 are missing"}},
		{"nothing shows which is older", healthy(3).dead(2).leaderless().change(1, restarted).change(3, restarted).withOldMachine(), []string{"do not agree"}},
		{"a move", down().withMover(), nil},
		{"a move before the leader misses the member", healthy(3).silent(3, errRefused).withMover(), []string{"has moved, and this lasts"}},
		{"a move without a leader", down().leaderless().withMover(), nil},
		{"a refusal by an outdated configuration", healthy(3).refusing(otherAddress, seatAddress), nil},
		{"the configured address leads to the refused server by now", healthy(3).change(3, func(s *raft.Status) { s.Address = otherAddress }).refusing(seatAddress, otherAddress), nil},
		{"another member has the refused address by now", healthy(3).refusing(seatAddress, "10.0.0.2:7000"), nil},
	} {
		t.Run(tt.about, func(t *testing.T) {
			r := judge(tt.cluster.withID(ours), now)
			text := printed(t, &r)
			if !hasAll(text, tt.text) || strings.Count(text, "was replaced") != min(1, len(tt.text)) ||
				strings.Contains(text, "machine at "+seatAddress) || strings.Contains(text, "Stop the server") || tt.text == nil && r.Conflict != "" {
				t.Errorf("want %q:\n%s", tt.text, text)
			}
			if tt.cluster[2].status == nil && r.checkMayRestart("n1") == nil {
				t.Errorf("n1 may be restarted:\n%s", text)
			}
		})
	}
}

// A server that waits after a move is quoted once, whether or not the others have a leader.
func TestJudgeRepeatsWhyAMoverWaits(t *testing.T) {
	const reason = "n3 has a reason to wait"
	for _, c := range []cluster{healthy(3).dead(3), healthy(3).dead(3).leaderless(), healthy(3).dead(3).dead(2).leaderless()} {
		r := judge(c.withMover().change(4, func(s *raft.Status) {
			s.Problems = []raft.Problem{{Server: s.ID, Condition: health.NoLeader.String(), Error: reason}}
		}).withID(ours), now)
		if advice := strings.Join(r.Advice, "\n"); strings.Count(advice, reason) != 1 || strings.Contains(advice, "disk") || strings.Contains(advice, "Ask again") {
			t.Errorf("the advice is:\n%s", advice)
		}
	}
}

// move restarts a stopped host on its own disk, at the address of its capital letter. It opens its
// groups with a list of itself and the given hosts, or without a list if there are none.
func (f *virtualFleet) move(id, listed string) string {
	moved := strings.ToUpper(id)
	f.machines.Store(moved, f.machine(id))
	f.boot(moved)
	if listed != "" {
		listed += moved
	}
	for _, group := range f.machine(moved).Groups() {
		f.open(moved, group, listed)
	}
	return moved
}

// A rollout that gives each host a new address may go on as soon as that host is ready.
func TestMovedHostIsReadyOnceItVotes(t *testing.T) {
	onFleet(t, func(f *virtualFleet) {
		groups, running := []string{"g", "h"}, []string{"a", "b", "c"}
		f.start("abc")
		for _, group := range groups {
			f.found(group, "abc")
		}
		for i, id := range running {
			f.stop(id)
			running[i] = f.move(id, running[(i+1)%3]+running[(i+2)%3])
			host := f.machine(running[i]).Host
			for began := time.Now(); checkHostReady(host) != nil; time.Sleep(time.Millisecond / 2) {
				if time.Since(began) > 20*time.Second {
					f.Fatalf("%s: %v", id, checkHostReady(host))
				}
			}
			want := raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(running[i] + ":7000")}
			for _, group := range groups {
				node := host.Node(group)
				if servers := node.GetConfiguration().Configuration().Servers; node.State() != raft.Leader && !slices.Contains(servers, want) {
					f.Errorf("%s is ready, but %s has the members %v", id, group, servers)
				}
			}
		}
		for _, group := range groups {
			f.write("A", group)
		}
	})
}

func TestMovedHostsSayWhyTheyWait(t *testing.T) {
	for _, byURL := range []bool{false, true} {
		onFleet(t, func(f *virtualFleet) {
			f.byURL = byURL
			f.start("abc")
			f.found("g", "abc")
			f.found("h", "abc")
			f.stop("abc")
			moved := f.move("a", "") + f.move("b", "") + f.move("c", "")
			time.Sleep(time.Minute)
			for _, f.opts.group = range []string{"g", ""} {
				v, err := statusOf(f.client(moved), &f.opts, statusPatience)
				must(f.T, err)
				text := printed(f.T, v)
				if strings.Count(text, "c runs at C:7000, but is listed at c:7000") != 1 || !strings.Contains(text, phrase.MovesGuide) || strings.Contains(text, "A disk may") {
					f.Errorf("group %q:\n%s", f.opts.group, text)
				}
			}
			if checkHostReady(f.machine("C").Host) == nil {
				f.Error("a host that waits is ready")
			}
		})
	}
}

// A host that reopens its groups is not moved. The advice says why, and gives the commands.
func TestAdviceOnAHostThatHasNotAsked(t *testing.T) {
	onFleet(t, func(f *virtualFleet) {
		f.start("abc")
		f.found("g", "abc")
		f.stop("c")
		f.move("c", "")
		time.Sleep(time.Minute)
		text := printed(f.T, f.report("a"))
		if !hasAll(text, []string{"C:7000 has not asked to be moved through a join list", "to C:7000, run: raftctl remove "}) {
			f.Errorf("the report is:\n%s", text)
		}
	})
}

// The other server may be the member, whose move n1 has missed. An operator must not take n1 for the
// best survivor then.
func TestJudgeCountsTheLogOfAnUndecidedClaim(t *testing.T) {
	c := healthy(3).dead(3).dead(2).leaderless().withOldMachine().withID(ours)
	if v := newClusterView(c, now); v.lastLogIndex != c[3].status.LastIndex {
		t.Errorf("the lag is counted from entry %d", v.lastLogIndex)
	}
}

// The machine c replaces the machine C, which boots again.
func TestReplacedHost(t *testing.T) {
	need.Slow(t)
	for _, byURL := range []bool{false, true} {
		onFleet(t, func(f *virtualFleet) {
			f.byURL = byURL
			f.start("abCc")
			f.found("g", "abC")
			f.stop("C")
			f.write("a", "g")
			must(f.T, f.machine("a").Node("g").HaveServerRemoved(f.Context(), "c"))
			_, err := f.machine("c").Join("g", new(rafttest.MockFSM), "a:7000")
			must(f.T, errors.Join(err, f.machine("c").WaitJoined(f.Context(), "g")))
			f.start("C")

			must(f.T, f.client("Ca").drain(f.Context(), f.report("Ca").host("c"), false))
			if !f.report("a").host("c").Draining {
				f.Error("the member is not drained")
			}

			check := func(named string, isUp bool, advice ...string) {
				f.Helper()
				for _, f.opts.group = range []string{"g", ""} {
					v, err := statusOf(f.client(named), &f.opts, statusPatience)
					must(f.T, err)
					text := printed(f.T, v)
					isWrong := !hasAll(text, advice) || strings.Count(text, "was replaced") > 1 || strings.Contains(text, "that host is running") ||
						!isUp && v.checkMayRestart("a") == nil
					if r, ok := v.(*hostsReport); ok {
						isWrong = isWrong || r.host("c").Address != "c:7000" || r.host("c").isKnownToRun() != isUp
					}
					if isWrong {
						f.Errorf("%s, group %q, c runs: %t; want %q:\n%s", f.operands(named), f.opts.group, isUp, advice, text)
					}
				}
			}
			const cases = "If c was replaced, shut this group's node down on the old machine at C:7000, and keep its files. Only if c has moved from c:7000 to C:7000, "
			for _, isUp := range []bool{true, false} {
				time.Sleep(time.Minute) // the old machine calls every 20 seconds
				check("a", isUp, cases, "-group g", "c C:7000 "+map[bool]string{true: "http://a/raft/"}[byURL])
				check("C", isUp, cases, "-group g")
				check("Cab", isUp, cases, "-group g")
				f.stop("c")
			}
			f.stop("b")
			time.Sleep(70 * time.Second)
			check("Ca", false, cases+"see docs")
			f.start("b")
			if byURL { // The old machine's handler reaches nobody, and takes itself for the member.
				f.machine("C").stream.SetCut(true)
				time.Sleep(time.Minute)
				check("Cab", false)
			}

			f.start("c")
			must(f.T, f.machine("C").Node("g").Shutdown(f.Context()))
			time.Sleep(time.Minute)
			check("Cab", true)
			if r := f.report("a"); r.group("g").Leader != "c" {
				must(f.T, f.machine(string(r.group("g").Leader)).Node("g").LeadershipTransferToServer("c", "c:7000").Error())
			}
			for _, named := range []string{"Ca", "Cb"} {
				if err := f.backUp(named, "abc"); err != nil {
					f.Error(err)
				}
			}
		})
	}
}

// followMoveAdvice runs the commands that raftctl status prints for a refused move. It repeats
// only a removal that the leader refuses while the other voter is late with an answer.
func (s *hostSite) followMoveAdvice(status string) {
	s.t.Helper()
	var commands string
	s.until("advice on the move", func() bool {
		_, text := s.raftctl(status)
		_, commands, _ = strings.Cut(text, ", run: ")
		return commands != ""
	})
	commands, _, _ = strings.Cut(commands, "\n")
	for command := range strings.SplitSeq(commands, " && ") {
		s.until("success of "+command, func() bool {
			exit, text := raftctl(strings.Fields(command)[1:]...)
			mayRepeat := strings.HasPrefix(command, "raftctl remove") && strings.Contains(text, "would leave the cluster unable to commit")
			if exit != 0 && !mayRepeat {
				s.t.Fatalf("%s exits with %d: %s", command, exit, text)
			}
			return exit == 0
		})
	}
	s.await(status, 0, "n3 ")
}

func (s *hostSite) until(what string, holds func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(time.Minute); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatalf("no %s within a minute", what)
		}
	}
}

func TestAdviceRepairsRefusedMoveOfHost(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s := newHostSite(t, map[string][]string{"g": {"n1", "n2", "n3"}}, withTLS, func(s *hostSite) {
		s.tune = func(_ string, conf *raft.Config) { conf.LeaderPriority = 0 }
	})
	s.stop("n3")
	s.until("change of the address", func() bool {
		return slices.ContainsFunc([]string{"n1", "n2"}, func(id string) bool {
			return s.host(id).Node("g").AddVoter("n3", raft.ServerAddress(s.address("n4")), 0, 0).Error() == nil
		})
	})
	s.addresses[2] = child.FreeAddrs(t, 1)[0]
	must(t, s.start("n3"))
	s.followMoveAdvice("status @n3")
}

// An operator gives n3 a second address. n3 misses that, and starts at a third one under another
// leader.
func TestAdviceRepairsRefusedMove(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s, nodes := &hostSite{t: t, addresses: child.FreeAddrs(t, 5)}, map[string]*raftnode.Node{}
	stores := map[string]raftnode.Store{"n3": {Log: struct{ raft.LogStore }{raft.NewInmemStore()}, Stable: raft.NewInmemStore(), Snapshots: raft.NewInmemSnapshotStore()}}
	start := func(id, address string) {
		s.addresses[id[1]-'1'] = address
		nodes[id] = openNode(t, raftnode.Config{ID: id, Advertise: address, Join: slices.Clone(s.addresses[:3]), Store: stores[id]})
	}
	for _, id := range []string{"n1", "n2", "n3"} {
		start(id, s.address(id))
	}
	s.await("status -restart n3 @n1", 0)
	s.await("status @n3", 0)
	s.await("transfer n1 @n1", 0)
	stop(t, nodes["n3"])
	second := raft.ServerAddress(s.addresses[3])
	s.until("change of the address", func() bool {
		return nodes["n1"].AddVoter("n3", second, 0, 0).Error() == nil || nodes["n2"].AddVoter("n3", second, 0, 0).Error() == nil
	})
	s.await("transfer n2 @n1", 0)
	start("n3", s.addresses[4])
	s.followMoveAdvice("status " + s.addresses[4])
}
