package raft

import "testing"

func TestVoterListsRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		var v voterLists
		var probes []*unlistedVoter
		review := func() bool { return v.review(m, func(_ Server, u *unlistedVoter) { probes = append(probes, u) }) }
		endProbes := func(hasAnswered bool) {
			for ; len(probes) > 0; probes = probes[1:] {
				probes[0].endProbe(in, hasAnswered)
			}
		}
		return common.and(phrases{
			"_ lists _": func(id ServerID, c Configuration) {
				m.peer(id).reportedConfig = peerConfig{nextQueryAt: in.now, config: c, hasOtherVoters: !haveSameVoters(c, m.configs.latest().config)}
			},
			"fail _ probes": func(n int) {
				for range n {
					review()
					endProbes(false)
					in.now = in.now.Add(in.conf().ElectionTimeout)
					for _, p := range m.peers {
						p.contact.hear(in.now, 1)
					}
				}
			},
			"answer the probe": func() { review(); endProbes(true) },
			"correct":          review,
			"probes":           func() int { review(); return len(probes) },
		})
	}, []rule{
		{"equal voters need no correction", "b lists c,b,a; c lists a,b,c,d-; correct = false"},
		{"a follower is corrected once a majority agrees with the leader",
			"b lists a,b; c lists a,c; correct = false; c lists a,b,c; correct = true"},
		{"another address for another member prevents it", "b lists a@elsewhere,b; c lists a,b,c; correct = false"},
		{"a follower's address for itself does not", "b lists a,b@elsewhere; c lists a,b,c; correct = true"},
		{"a member that has not reported is awaited, until it has been down for ten seconds",
			`members a,b,c,d-; b lists a,b; c lists a,b,c; correct = false; wait 9s;
			hear b,c; correct = false; wait 1s; hear b,c; correct = true`},
		{"an unlisted voter is gone after ten failed probes",
			"b lists a,b,x; c lists a,b,c; fail 9 probes; correct = false; fail 1 probes; correct = true"},
		{"one probe runs at a time", "b lists a,b,x; c lists a,b,c; probes = 1; probes = 1"},
		{"an answer restarts the count, after a pause",
			`b lists a,b,x; c lists a,b,c; fail 9 probes; answer the probe; probes = 0;
			fail 19 probes; correct = false; fail 1 probes; correct = true`},
		{"an unlisted nonvoter is no obstacle", "b lists a,b,x-; c lists a,b,c; correct = true"},
		{"the count does not outlast the difference",
			"b lists a,b,x; c lists a,b,c; fail 10 probes; b lists a,b,c; correct; b lists a,b,x; correct = false"},
	})
}
