package raftadmin

import (
	"crypto/tls"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
)

// onEachRoute runs a test on three voters, by address and by URL. flags follows the subcommand, and
// via ends the command line with a follower.
func onEachRoute(t *testing.T, test func(s *clusterSite, flags, via string)) {
	for name, route := range map[string]struct{ flags, prefix string }{
		"by address": {" ", " @"},
		"by URL":     {" -token-file ./token ", " URL/"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newVirtualClusterSite(t, 3)
				test(s, route.flags, route.prefix+s.follower())
			})
		})
	}
}

func (s *clusterSite) expectNonvoter(id string) {
	s.t.Helper()
	servers := s.nodes[leaderOf(s.t, s.nodes)].GetConfiguration().Configuration().Servers
	if !slices.Contains(servers, raft.Server{Suffrage: raft.Nonvoter, ID: raft.ServerID(id), Address: raft.ServerAddress(s.address(id))}) {
		s.t.Fatalf("%s is not a non-voter in %v", id, servers)
	}
}

// raftctl add succeeds for a read replica, and gives it no vote.
func TestAddOfAReplica(t *testing.T) {
	need.Slow(t)
	onEachRoute(t, func(s *clusterSite, flags, via string) {
		s.addresses = append(s.addresses, "n4:7000")
		config := raftnode.Config{ID: "n4", Advertise: s.address("n4"), Join: s.addresses, JoinAsNonvoter: true,
			TLS: &raft.TransportTLS{Config: func() (*tls.Config, error) { return s.authority.Config("n4") }}}
		s.network.connect(&config)
		openNode(s.t, config)
		for range 2 {
			s.expect("add"+flags+"n4 @n4"+via, 0, "n4 is a non-voter, because it runs with JoinAsNonvoter")
			s.expectNonvoter("n4")
		}
	})
}

// raftctl demote takes any vote but the last, even the leader's.
func TestDemote(t *testing.T) {
	need.Slow(t)
	onEachRoute(t, func(s *clusterSite, flags, via string) {
		for range 2 {
			s.await("status"+via, 0)
			id := leaderOf(s.t, s.nodes)
			s.expect("demote"+flags+id+via, 0, id+" is a non-voter")
			s.await("demote"+flags+id+via, 0, id+" is a non-voter")
			s.expectNonvoter(id)
		}
		s.expect("demote"+flags+leaderOf(s.t, s.nodes)+via, 2, "voter")
	})
}

// raftctl demote has the checks of raftctl remove.
func TestDemoteRefusals(t *testing.T) {
	need.Slow(t)
	onEachRoute(t, func(s *clusterSite, flags, via string) {
		s.expect("demote"+flags+via, 2, "raftctl demote ID ADDR... needs at least 2")
		s.expect("demote"+flags+"n9"+via, 2, "no member has the ID n9")
		s.expect("demote"+flags+"@n1"+via, 2, "is the address of n1")

		live := via[len(via)-2:]
		others := slices.DeleteFunc(spell("n%c", "123"), func(id string) bool { return id == live || id == leaderOf(s.t, s.nodes) })
		dead := others[0]
		stop(s.t, s.nodes[dead])
		s.await("status"+via, 1, "Writes work without "+dead)
		s.expect("demote"+flags+live+via, 2, dead+" does not answer")
		s.expect("demote"+flags+dead+via, 0)
		s.expectNonvoter(dead)
	})
}
