package raftadmin

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/pauses"
	"github.com/hashicorp/raft/raftnode"
)

// withID gives all servers a cluster ID.
func (c cluster) withID(id raft.ClusterID) cluster {
	for _, a := range c {
		if a.status != nil {
			a.status.Cluster = id
		}
	}
	return c
}

// inNetwork moves the whole cluster from 10.0.0.x to 10.0.n.x.
func (c cluster) inNetwork(n int) cluster {
	move := func(a *raft.ServerAddress) {
		*a = raft.ServerAddress(strings.Replace(string(*a), "10.0.0.", fmt.Sprintf("10.0.%d.", n), 1))
	}
	for i, a := range c {
		move(&c[i].address)
		move(&a.status.Address)
		move(&a.status.Leader.Address)
		for j := range a.status.Members {
			move(&a.status.Members[j].Address)
		}
	}
	return c
}

// named treats the given servers as those whose addresses the operator typed on the command line.
// Servers are numbered from 1.
func (c cluster) named(positions ...int) cluster {
	for _, i := range positions {
		c[i-1].isNamed = true
	}
	return c
}

// alone returns the answer of server i after a recovery has made it the only member of a cluster
// with the given ID.
func alone(i int, id raft.ClusterID) statusAnswer {
	a := healthy(3)[i-1]
	s := a.status
	s.Cluster, s.Role, s.Term, s.Members = id, raft.RoleLeader, 1<<23+uint64(i), []raft.Member{{ID: s.ID, Address: s.Address, Voter: true}}
	s.Leader = raft.LeaderInfo{ID: s.ID, Address: s.Address, Term: s.Term}
	return a
}

const (
	ours   raft.ClusterID = 0xa0
	theirs raft.ClusterID = 0xb0
)

// foreignDisk returns a cluster whose third server has booted from a disk of another cluster.
func foreignDisk() cluster {
	c := healthy(3).withID(ours).replication(3, func(r *raft.Replication) {
		r.Phase, r.LastError = phaseUnreachable, "the server at 10.0.0.3:7000 belongs to another cluster: and so on"
	})
	c[2] = healthy(3).withID(theirs).leaderless().change(3, func(s *raft.Status) { s.Term, s.LastIndex = 90, 90_000 })[2]
	return c
}

func TestJudgeStrangers(t *testing.T) {
	twin := healthy(3).withID(ours).leaderless().change(3, func(s *raft.Status) { s.Address = "10.0.0.6:7000" })[2]
	twin.address = twin.status.Address
	alias := healthy(3)[2]
	alias.address = "n3.example:7000"
	neighbour := healthy(5).withID(theirs).inNetwork(1)
	neighbour[4].address = "10.0.0.3:7000"
	for _, tt := range []struct {
		about     string
		cluster   cluster
		health    Health
		strangers string // the addresses of the expected Report.Strangers
		conflict  bool
		text      []string // parts of the printed report
	}{
		{"one cluster", healthy(3).withID(ours).named(1, 3), Well, "", false, []string{"The cluster's ID is 00000000000000a0."}},
		{"a member without the ID", healthy(3).withID(ours).change(1, func(s *raft.Status) { s.Cluster = 0 }).named(1, 2), Well, "", false, nil},
		{"a member that is named by another address", append(healthy(3), alias).named(4), Well, "", false, nil},
		{"a member behind NAT", healthy(3).change(3, func(s *raft.Status) { s.Address = "192.168.0.3:7000" }).named(3), Well, "", false, nil},
		{"a removed server", append(healthy(3), healthy(4).leaderless()[3]).withID(ours).named(1, 4), Well, "", false, []string{"stop it there, or add it again"}},
		{"a foreign disk", foreignDisk().named(1), Degraded, "10.0.0.3:7000", false,
			[]string{"Writes work without n3", "n3 at 10.0.0.3:7000 belongs to another cluster (ID 00000000000000b0)", "ClusterIDDisabled", "raftctl remove n3 10.0.0.2:7000"}},
		{"a foreign disk that alone is named", foreignDisk().named(3), Degraded, "10.0.0.3:7000", true, []string{"ID is 00000000000000a0"}},
		{"a foreign disk that only the leader reaches", foreignDisk().silent(3, errRefused).named(1), Degraded, "", false,
			[]string{"The server at 10.0.0.3:7000 belongs to another cluster", "ClusterIDDisabled"}},
		{"a foreign disk and a dead member", foreignDisk().dead(2).leaderless().named(1), Stopped, "10.0.0.3:7000", false, []string{"Start n2 or the real n3"}},
		{"a larger neighbour has a member's address", append(foreignDisk()[:2], neighbour...).named(1), Degraded,
			"10.0.0.3:7000 10.0.1.1:7000 10.0.1.2:7000 10.0.1.3:7000 10.0.1.4:7000", false, []string{"ID is 00000000000000a0", "which is also running"}},
		{"two clusters", append(healthy(3).withID(ours), healthy(3).withID(theirs).inNetwork(1)...).named(1, 4), Degraded,
			"10.0.0.1:7000 10.0.0.2:7000 10.0.0.3:7000", true, nil},
		{"two clusters without IDs", append(healthy(3), healthy(3).inNetwork(1)...).named(1, 4), Degraded, "10.0.1.1:7000 10.0.1.2:7000 10.0.1.3:7000", true, nil},
		{"two recoveries", cluster{alone(1, theirs), alone(2, ours)}.named(1, 2), Degraded, "10.0.0.2:7000", true, nil},
		{"two recoveries without IDs", cluster{alone(1, 0), alone(2, 0)}.named(1, 2), Degraded, "10.0.0.2:7000", true, nil},
		{"an old server after a recovery", cluster{alone(1, ours), healthy(3).withID(theirs).leaderless()[2]}.named(2), Degraded, "10.0.0.3:7000", true, nil},
		{"an old server without an ID", cluster{alone(1, ours), healthy(3).leaderless()[2]}.named(2), Degraded, "10.0.0.3:7000", true, []string{"before a recovery"}},
		{"old servers have a leader", append(healthy(3).withID(theirs).dead(1)[1:], alone(1, ours)).named(1), Degraded, "10.0.0.1:7000", false,
			[]string{"stop the servers from before the recovery"}},
		{"old servers without IDs have a leader", append(healthy(3).dead(1)[1:], alone(1, 0)).named(3), Degraded, "10.0.0.2:7000 10.0.0.3:7000", true,
			[]string{"Two servers lead: n1 at 10.0.0.1:7000", "n2 at 10.0.0.2:7000 in term 4"}},
		{"a copy of a member", append(healthy(3).withID(ours), twin).named(4), Degraded, "10.0.0.6:7000", true,
			[]string{"Two servers have the same ID, n3", "Writes work. n3 at 10.0.0.6:7000"}},
		{"a copy that can't ask the member", append(healthy(3).withID(ours).silent(3, errNotAsked).askedAfter(1), twin).named(4), Degraded, "10.0.0.6:7000", true, nil},
		{"a follower rejects all entries", healthy(3).replication(3, func(r *raft.Replication) { r.Phase, r.Match, r.Behind = phaseProbing, 0, 7 }).
			change(2, func(s *raft.Status) {
				s.Problems = []raft.Problem{{Server: "n3", Condition: health.NoEntries.String()}}
			}), Degraded, "", false,
			[]string{"Writes work without n3", "n3 at 10.0.0.3:7000 rejects the leader's entries"}},
		{"a follower gets no snapshot", healthy(3).replication(3, func(r *raft.Replication) { r.Phase, r.Behind = phaseInstalling, 7 }), Degraded, "", false,
			[]string{"waits for a snapshot", "One more failure"}},
	} {
		t.Run(tt.about, func(t *testing.T) {
			for range 2 {
				slices.Reverse(tt.cluster)
				r := judge(tt.cluster, now)
				var text strings.Builder
				must(t, r.Write(&text))
				var strangers []string
				for _, s := range r.Strangers {
					strangers = append(strangers, string(s.Address))
				}
				if got := strings.Join(strangers, " "); r.Health != tt.health || got != tt.strangers || (r.Conflict != "") != tt.conflict {
					t.Fatalf("%s, strangers %q, conflict %q; want %s, %q, %v\n%s", r.Health, got, r.Conflict, tt.health, tt.strangers, tt.conflict, &text)
				}
				for _, part := range append(strangers, tt.text...) {
					if !strings.Contains(text.String(), part) {
						t.Errorf("%q is missing:\n%s", part, &text)
					}
				}
				if strings.Contains(text.String(), "empty") || tt.conflict && r.checkMayRestart(r.Servers[0].ID) == nil {
					t.Errorf("the advice is harmful:\n%s", &text)
				}
			}
		})
	}
}

// unanswered matches the output of a command that no server has answered in time.
var unanswered = regexp.MustCompile(`(?m): timed out$|no host answers`)

// raftctl runs a command in real time, and returns its exit status and all of its output. The servers
// stand still with this process, so it repeats a command that got no answer during a pause.
func raftctl(args ...string) (exit int, text string) {
	for attempt := 1; ; attempt++ {
		var out bytes.Buffer
		hasPaused := pauses.During(func() { exit = (&command{&out, &out}).run(args) })
		if !hasPaused || !unanswered.Match(out.Bytes()) || attempt == 5 {
			return exit, out.String()
		}
	}
}

// raftctl detects that two URLs belong to different clusters by comparing the reports from both.
// Neither URL's handler can detect this, because each sees only its own cluster.
func TestURLsOfTwoClusters(t *testing.T) {
	reports := map[string]Report{
		"a": judge(healthy(3).withID(ours).named(1), now), "a2": judge(healthy(3).withID(ours).named(2), now),
		// Cluster b uses the same addresses as cluster a, in another network.
		"b":   judge(healthy(3).withID(theirs).named(1), now),
		"old": judge(healthy(3), now), "old-b": judge(healthy(3).inNetwork(1), now),
		"member": judge(foreignDisk().named(1), now), "stranger": judge(foreignDisk().named(3), now),
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/{name}/status", func(w http.ResponseWriter, r *http.Request) { json.NewEncoder(w).Encode(reports[r.PathValue("name")]) })
	mux.HandleFunc("POST /{name}/members", func(w http.ResponseWriter, _ *http.Request) {
		respond(w, operation{kind: opRemove, id: "n3"}.success(), nil)
	})
	server := httptest.NewServer(mux)
	defer server.Close()
	for _, tt := range []struct {
		names          string
		status, remove int
	}{
		{"a a2", 0, 0}, {"a old", 0, 0}, {"member", 1, 0},
		{"a b", 1, 2}, {"b a a2", 1, 2}, {"old old-b", 1, 2}, {"a old-b", 1, 2}, {"stranger", 1, 2}, {"member stranger", 1, 2},
	} {
		var urls []string
		for name := range strings.FieldsSeq(tt.names) {
			urls = append(urls, server.URL+"/"+name)
		}
		if exit, text := raftctl(append([]string{"status"}, urls...)...); exit != tt.status {
			t.Errorf("status %s: exit status %d, want %d:\n%s", tt.names, exit, tt.status, text)
		}
		if exit, text := raftctl(append([]string{"remove", "n3"}, urls...)...); exit != tt.remove {
			t.Errorf("remove n3 %s: exit status %d, want %d:\n%s", tt.names, exit, tt.remove, text)
		}
	}
}

// A command that names servers of two real clusters changes neither cluster. The page and the JSON
// status show the cluster's ID.
func TestTwoRealClusters(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	addresses := child.FreeAddrs(t, 2)
	var nodes []*raftnode.Node
	for i, address := range addresses {
		node := openNode(t, raftnode.Config{ID: fmt.Sprintf("n%d", i+1), Advertise: address, Join: []string{address}})
		_, _, err := node.Propose(t.Context(), []byte("x"))
		must(t, err)
		nodes = append(nodes, node)
	}
	for _, args := range [][]string{{"remove", "n1"}, {"demote", "n1"}, {"transfer", "n1"}, {"add", "n3", child.FreeAddrs(t, 1)[0]}} {
		if exit, text := raftctl(append(args, addresses...)...); exit != 2 || !strings.Contains(text, "nothing was changed") {
			t.Errorf("%q: exit status %d: %s", args, exit, text)
		}
	}
	if exit, text := raftctl("add", "n2", addresses[1], addresses[0]); exit != 2 || len(nodes[0].Status().Members) != 1 {
		t.Errorf("adding the other cluster's server: exit status %d: %s", exit, text)
	}
	handler, id := &Handler{Raft: nodes[0].Raft, Authorize: requireToken}, nodes[0].Status().Cluster.String()
	for _, path := range []string{"/raft/", "/raft/status"} {
		if w := request(handler, "GET", path, nil); !strings.Contains(w.Body.String(), id) {
			t.Errorf("%s lacks the ID %s", path, id)
		}
	}
}
