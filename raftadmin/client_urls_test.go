package raftadmin

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// troubledSite has three servers, or three hosts with the group g, between which a firewall can drop
// connections. The operator reaches all of them.
type troubledSite struct {
	*testing.T
	network  *virtualNetwork
	machines map[string]*troubledMachine
	quickest atomic.Value // the ID of the machine whose handler answers before the others
}

type troubledMachine struct {
	rafttest.MockFSM
	raft.StreamLayer
	node  *raftnode.Node
	stop  func()
	hangs chan struct{} // closed at the end of the test

	isHung    atomic.Bool
	breaksOff atomic.Bool // the handler sends nothing after the header
	dropped   sync.Map    // the addresses that the machine can't dial
	dialed    sync.Map    // from its connections to their addresses
}

func (m *troubledMachine) Apply(l *raft.Log) any {
	if m.isHung.Load() {
		<-m.hangs
	}
	return m.MockFSM.Apply(l)
}

func (m *troubledMachine) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if _, isDropped := m.dropped.Load(to); isDropped {
		time.Sleep(timeout)
		return nil, os.ErrDeadlineExceeded
	}
	conn, err := m.StreamLayer.Dial(to, timeout)
	if err == nil {
		m.dialed.Store(conn, to)
	}
	return conn, err
}

var troubledIDs = []string{"n1", "n2", "n3"}

func newTroubledSite(t *testing.T, areHosts bool) *troubledSite {
	s := &troubledSite{T: t, network: newVirtualNetwork(t), machines: map[string]*troubledMachine{}}
	join, quiet, allow := spell("n%c:7000", "123"), slog.New(slog.DiscardHandler), func(*http.Request) error { return nil }
	for i, id := range troubledIDs {
		m := &troubledMachine{StreamLayer: s.network.listen(join[i]), hangs: make(chan struct{})}
		var handler http.Handler
		var shutDown func(context.Context) error
		if areHosts {
			host, err := raftgroups.Open(raftgroups.Config{ID: id, Dir: t.TempDir(), Stream: m, Logger: quiet, BalanceDisabled: true})
			must(t, err)
			m.node, err = host.Open("g", m, join...)
			must(t, err)
			handler, shutDown = &HostHandler{Host: host, Authorize: allow}, host.Close
		} else {
			trans := raft.NewNetworkTransportWithLogger(m, 3, 10*time.Second, hclog.NewNullLogger())
			node, err := raftnode.Open(raftnode.Config{ID: id, Dir: t.TempDir(), Join: join, Transport: trans, Logger: quiet}, m)
			must(t, err)
			m.node, handler, shutDown = node, &Handler{Raft: node.Raft, Authorize: allow}, node.Shutdown
		}
		stopWeb := s.network.serve(id, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if s.quickest.Load() != id {
				time.Sleep(400 * time.Millisecond)
			}
			if m.breaksOff.Load() {
				w.(http.Flusher).Flush()
				<-r.Context().Done()
				return
			}
			handler.ServeHTTP(w, r)
		}))
		m.stop = sync.OnceFunc(func() {
			stopWeb()
			close(m.hangs)
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			_ = shutDown(ctx) // a leader that is cut off can't hand over
		})
		t.Cleanup(m.stop)
		s.machines[id] = m
	}
	for _, m := range s.machines {
		_, _, err := m.node.Propose(t.Context(), []byte("x"))
		must(t, err)
	}
	return s
}

// roles returns the leader, and then the followers.
func (s *troubledSite) roles() []string {
	_, leader := s.machines["n1"].node.LeaderWithID()
	return append([]string{string(leader)}, slices.DeleteFunc(slices.Clone(troubledIDs), func(id string) bool { return id == string(leader) })...)
}

// closePort drops the other machines' connections to a Raft port.
func (s *troubledSite) closePort(id string) {
	for _, from := range troubledIDs {
		s.drop(from, id)
	}
}

func (s *troubledSite) drop(from, to string) {
	m, address := s.machines[from], raft.ServerAddress(to+":7000")
	m.dropped.Store(address, true)
	for conn, at := range m.dialed.Range {
		if at == address {
			conn.(net.Conn).Close()
		}
	}
}

func (s *troubledSite) cutOff(id string) {
	s.closePort(id)
	for _, to := range troubledIDs {
		s.drop(id, to)
	}
}

func (s *troubledSite) hang(id, leader string) {
	s.machines[id].isHung.Store(true)
	s.machines[leader].node.Apply([]byte("y"), 0)
}

// ask runs raftctl with the Raft addresses of the machines, or with their URLs. The handler of the
// first one is the quickest.
func (s *troubledSite) ask(format string, ids []string, args ...string) (exit int, text string) {
	s.quickest.Store(ids[0])
	for _, id := range ids {
		args = append(args, fmt.Sprintf(format, id))
	}
	return s.network.raftctl(args...)
}

// Each trouble is judged by Raft addresses, and by URLs with the machine in trouble first and last.
func TestVerdictIsTheSameHoweverTheServersAreNamed(t *testing.T) {
	need.Slow(t)
	const byAddress, byURL = "%s:7000", "http://%s/raft/"
	const leader, follower = 0, 1
	for _, tt := range []struct {
		about   string
		victim  int
		trouble func(s *troubledSite, victim, leader string)

		// whyOtherWords says why the summary by URL differs for hosts without -group, if it must.
		whyOtherWords string
	}{
		{"no trouble", follower, func(*troubledSite, string, string) {}, ""},
		{"a follower is cut off", follower, func(s *troubledSite, id, _ string) { s.cutOff(id) }, onlyOwnView},
		{"the leader is cut off", leader, func(s *troubledSite, id, _ string) { s.cutOff(id) }, onlyOwnView},
		{"all are cut off", leader, func(s *troubledSite, _, _ string) { s.cutOff("n1"); s.cutOff("n2") }, onlyOwnView},
		{"a Raft port is closed", follower, func(s *troubledSite, id, _ string) { s.closePort(id) }, ""},
		{"a follower hangs", follower, (*troubledSite).hang, ""},
		{"the leader hangs", leader, (*troubledSite).hang, ""},
		{"a follower has stopped", follower, func(s *troubledSite, id, _ string) { s.machines[id].stop() }, ""},
		{"a removed server runs", follower, func(s *troubledSite, id, leader string) {
			must(s.T, s.machines[leader].node.RemoveServer(raft.ServerID(id), 0, 0).Error())
		}, ""},
	} {
		for _, flags := range [][]string{nil, {}, {"-group", "g"}} {
			areHosts, areAllGroups := flags != nil, flags != nil && len(flags) == 0
			t.Run(fmt.Sprintf("%s/hosts=%t,flags=%q", tt.about, areHosts, flags), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := newTroubledSite(t, areHosts)
					roles := s.roles()
					victim := roles[tt.victim]
					tt.trouble(s, victim, roles[leader])
					time.Sleep(25 * time.Second)
					first := append([]string{victim}, slices.Delete(slices.Clone(roles), tt.victim, tt.victim+1)...)
					last := slices.Clone(first)
					slices.Reverse(last)
					command := func(words ...string) []string { return slices.Concat(words[:1], flags, words[1:]) }
					summary := func(text string) string { return strings.SplitN(text, "\n", 2)[0] }

					wantExit, want := s.ask(byAddress, first, command("status")...)
					var summaries []string
					for _, ids := range [][]string{first, last} {
						exit, text := s.ask(byURL, ids, command("status")...)
						summaries = append(summaries, summary(text))
						isSame := summary(text) == summary(want) || areAllGroups && tt.whyOtherWords != ""
						if exit != wantExit || !isSame || summary(text) != summaries[0] || blamesProcess(text) != blamesProcess(want) {
							t.Errorf("by the URLs of %v, with exit status %d:\n%s\nby addresses, with %d:\n%s", ids, exit, text, wantExit, want)
						}
						check := command("status", "-restart", last[0])
						wantExit, want := s.ask(byAddress, ids, check...)
						if exit, text := s.ask(byURL, ids, check...); exit != wantExit || blamesProcess(text) != blamesProcess(want) {
							t.Errorf("the restart check by the URLs of %v exits with %d:\n%s\nby addresses, with %d:\n%s", ids, exit, text, wantExit, want)
						}
					}
					if wantExit == 2 {
						return
					}
					backup := filepath.Join(t.TempDir(), "backup")
					changes := [][]string{{"backup", backup}, {"restore", "-yes", backup}, {"transfer", last[0]}}
					if areAllGroups {
						changes = changes[:2]
					}
					if len(s.machines[last[0]].node.Status().Members) == len(troubledIDs) {
						changes = append(changes, []string{"remove", "-yes", victim})
					}
					for _, words := range changes {
						if exit, text := s.ask(byURL, first, command(words...)...); exit != 0 {
							t.Errorf("%s exits with %d:\n%s", words[0], exit, text)
						}
					}
				})
			})
		}
	}
}

func blamesProcess(text string) bool {
	return strings.Contains(text, "Start ") || strings.Contains(text, "does not run")
}

func TestRestoreByURLPassesANonvoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTroubledSite(t, false)
		roles, backup := s.roles(), filepath.Join(t.TempDir(), "backup")
		must(t, s.machines[roles[0]].node.DemoteVoter(raft.ServerID(roles[1]), 0, 0).Error())
		for _, args := range [][]string{{"backup", backup}, {"restore", "-yes", backup}} {
			if exit, text := s.ask("http://%s/raft/", roles[1:], args...); exit != 0 {
				t.Errorf("%s exits with %d:\n%s", args[0], exit, text)
			}
		}
	})
}

func TestStatusDoesNotAwaitAnAnswerThatHasBrokenOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTroubledSite(t, false)
		roles := s.roles()
		s.cutOff(roles[2])
		s.machines[roles[2]].breaksOff.Store(true)
		began := time.Now()
		_, text := s.ask("http://%s/raft/", roles, "status")
		if took := time.Since(began); took > longestLead+urlTimeout || !strings.HasPrefix(text, "Writes work") {
			t.Errorf("after %v, the status is:\n%s", took, text)
		}
	})
}

// The server's own report lists no members.
func TestEmptyServerThatIsCutOffCountsAsRunning(t *testing.T) {
	empty := judge([]statusAnswer{{address: "10.0.0.1:7000", status: &raft.Status{ID: "n1", Address: "10.0.0.1:7000"}}}, now)
	all := judge(answersIn([]Report{judge(healthy(3).dead(1), now), empty}), now)
	if advice := strings.Join(all.Advice, "\n"); all.countStatuses() != 3 || blamesProcess(advice) {
		t.Errorf("the advice is:\n%s", advice)
	}
}

const onlyOwnView = "a report on hosts has only the verdicts on their groups, so those of two sides can't be judged together"

func TestCutOffHostSaysToAskTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTroubledSite(t, true)
		s.cutOff("n1")
		time.Sleep(25 * time.Second)
		const advice = "Ask there too"
		if _, text := s.ask("http://%s/raft/", []string{"n1"}, "status"); !strings.Contains(text, advice) {
			t.Errorf("its own report is:\n%s", text)
		}
		if _, text := s.ask("http://%s/raft/", troubledIDs, "status"); strings.Contains(text, advice) {
			t.Errorf("the report of all is:\n%s", text)
		}
	})
}
