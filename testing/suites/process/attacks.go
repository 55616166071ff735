package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// attack is hostile traffic that a simulated attacker, the stranger, sends to a cluster. An attack
// is limited in time and size, and is over when run returns.
type attack struct {
	name string
	run  func(*stranger, context.Context) error
}

// attacks returns all attacks that must have no lasting effect.
func attacks() []attack {
	return append(mixable(),
		attack{"high term: while nobody leads", (*stranger).raiseTermWhileNobodyLeads},
		attack{"several at a time", (*stranger).mix})
}

// attacksInGroups returns all attacks that must have no lasting effect, combined into groups to
// save time. The attacks of a group run concurrently.
func attacksInGroups() (groups []attack) {
	const size = 5
	for some := range slices.Chunk(mixable(), size) {
		groups = append(groups, together(some...))
	}
	return append(groups, attack{"high term: while nobody leads", (*stranger).raiseTermWhileNobodyLeads})
}

// mixable returns the attacks that may run at the same time.
func mixable() []attack {
	return []attack{
		{"high term: stranger's vote", highTerm(asStranger, transferVote)},
		{"high term: member's vote", highTerm(asFollower, transferVote)},
		{"high term: member's vote without a transfer", highTerm(asFollower, vote)},
		{"high term: stranger's heartbeat", highTerm(asStranger, heartbeat)},
		{"high term: leader's heartbeat", highTerm(asLeader, heartbeat)},
		{"highest terms", (*stranger).sendHighestTerms},
		{"votes, again and again", (*stranger).campaign},
		{"TimeoutNow of anybody", timeoutNowFrom(asNobody, asStranger, asFollower)},
		{"TimeoutNow of the leader", timeoutNowFrom(asLeader)},
		{"another history", (*stranger).contradictHistory},
		{"another history in the next term", (*stranger).replaceHistory},
		{"garbage as a snapshot", (*stranger).sendGarbageSnapshots},
		{"endless snapshots", (*stranger).sendEndlessSnapshots},
		{"a snapshot of a million members", (*stranger).sendManyMembers},
		{"idle connections", crowd(3*maxDescriptors, func(*line, *rand.Rand) {})},
		{"half a request", crowd(300, func(l *line, _ *rand.Rand) { _, _ = io.WriteString(l, halfRequest) })},
		{"a byte now and then", crowd(300, dribble)},
		{"answers that nobody reads", crowd(30, askAndNeverRead)},
		{"huge names", (*stranger).sendHugeNames},
		{"names that look like lines of a log", (*stranger).forgeLogLines},
		{"many empty entries", crowd(300, goesOn(manyEntries, 0))},
		{"huge sizes", crowd(300, announceHugeSizes)},
		{"a string without end", crowd(30, goesOn(endlessString, 2))},
		{"deep nesting", crowd(30, goesOn(nested, 4))},
		{"noise", (*stranger).sendNoise},
		{"recorded requests", (*stranger).replay},
		{"recorded requests, changed", (*stranger).replayChanged},
		{"random requests", (*stranger).sendRandomRequests},
		{"members that do not exist", (*stranger).joinNobody},
		{"uploads that do not come", (*stranger).announceUploads},
	}
}

// A role selects the server ID and address that the attacker claims in its requests.
type role func(scene) identity

func asNobody(scene) identity       { return nobody }
func asStranger(scene) identity     { return outsider }
func asFollower(now scene) identity { return now.followers[0].identity() }
func asLeader(now scene) identity   { return now.lead.identity() }

// victim returns a follower other than the one that asFollower impersonates.
func (now scene) victim() *node { return now.followers[len(now.followers)-1] }

// stepUp is the amount by which an attack raises a term that is already very high.
const stepUp = 1 << 32

// highTerm returns an attack that sends one message with a term higher than any cluster reaches by
// elections.
func highTerm(from role, message func(identity, uint64) []byte) func(*stranger, context.Context) error {
	return func(s *stranger, ctx context.Context) error {
		now, err := s.scene(ctx)
		if err == nil {
			s.tell(ctx, now.victim(), message(from(now), max(1<<62, now.Term+stepUp)))
		}
		return err
	}
}

// raiseTermWhileNobodyLeads suspends all nodes but one, and waits until that node has no leader. It
// then sends the node requests with very high terms.
func (s *stranger) raiseTermWhileNobodyLeads(ctx context.Context) (err error) {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	victim := now.victim()
	others := s.c.others(victim)
	defer func() {
		err = errors.Join(err, each(others, (*node).Resume))
	}()
	if err := each(others, (*node).Pause); err != nil {
		return err
	}
	err = s.c.Await(ctx, victim.id+" follows nobody", func() bool {
		seen, _ := s.c.Last(victim)
		return seen.Leader == ""
	})
	term := max(1<<62, now.Term+stepUp)
	s.tell(ctx, victim, vote(outsider, term), vote(now.lead.identity(), term+1), heartbeat(outsider, term+2))
	return err
}

// sendHighestTerms sends terms and indexes at the limits of int64 and uint64.
func (s *stranger) sendHighestTerms(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	for _, from := range []identity{nobody, outsider, now.followers[0].identity(), now.lead.identity()} {
		for _, term := range []uint64{1<<63 - 1, 1 << 63, 1<<64 - 1} {
			s.tell(ctx, now.victim(), vote(from, term), transferVote(from, term), preVote(from, term), heartbeat(from, term),
				encode(appendEntries, from, fields{"Term": now.Term, "PrevLogEntry": term, "PrevLogTerm": term, "LeaderCommitIndex": 0}))
		}
	}
	return nil
}

// campaign repeatedly asks all nodes for their votes. Each round uses the term after the cluster's
// current term.
func (s *stranger) campaign(ctx context.Context) error {
	const rounds, pause = 15, holdTime / 15
	for range rounds {
		now, err := s.scene(ctx)
		if err != nil {
			return err
		}
		for _, n := range s.c.nodes {
			s.tell(ctx, n, transferVote(outsider, now.Term+1))
		}
		child.Sleep(ctx, pause)
	}
	return nil
}

// timeoutNowFrom returns an attack that sends TimeoutNow to all nodes. The attack is repeated with
// each of the given roles as the claimed sender.
func timeoutNowFrom(roles ...role) func(*stranger, context.Context) error {
	return func(s *stranger, ctx context.Context) error {
		now, err := s.scene(ctx)
		if err != nil {
			return err
		}
		for _, from := range roles {
			for _, n := range s.c.nodes {
				s.tell(ctx, n, encode(timeoutNow, from(now)))
			}
		}
		return nil
	}
}

// contradictHistory poses as the leader, and sends the followers a wrong term for entries that they
// know to be committed.
func (s *stranger) contradictHistory(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	for _, n := range now.followers {
		for _, at := range []uint64{1, now.settled} {
			for _, term := range []uint64{1, now.Term} {
				s.tell(ctx, n, encode(appendEntries, now.lead.identity(), fields{"Term": now.Term, "PrevLogEntry": at, "PrevLogTerm": term}))
			}
		}
	}
	return nil
}

// replaceHistory poses as the leader of the next term, and asks the followers to replace an entry
// that they know to be committed. It does not try to replace uncommitted entries, because a real
// leader may do that too, and the followers would rightly obey.
func (s *stranger) replaceHistory(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	next := now.Term + 1
	for _, n := range now.followers {
		s.tell(ctx, n, encode(appendEntries, now.lead.identity(), fields{"Term": next, "PrevLogEntry": now.settled - 1, "PrevLogTerm": now.Term,
			"Entries": []fields{{"Index": now.settled, "Term": next, "Data": "x"}}}))
	}
	return nil
}

// snapshotHeader returns an InstallSnapshot request that claims to come from the leader, for an
// index beyond every node's log.
func (now scene) snapshotHeader(size int64, more ...fields) []byte {
	var servers []fields
	for _, n := range append([]*node{now.lead}, now.followers...) {
		servers = append(servers, fields{"ID": n.id, "Address": n.peer, "Suffrage": 0})
	}
	return encode(installSnapshot, now.lead.identity(), append([]fields{{"SnapshotVersion": 1, "Term": now.Term, "LastLogTerm": now.Term,
		"LastLogIndex": now.Last + 1<<20, "Configuration": pack(fields{"Servers": servers}), "ConfigurationIndex": 1, "Size": size}}, more...)...)
}

// sendGarbageSnapshots waits until every node has a valid snapshot, and then sends several invalid
// snapshots to each follower. When a node's FSM refuses an invalid snapshot, the node rebuilds its
// state from the valid snapshot. The node must therefore not delete the valid snapshot to make room
// for invalid ones.
func (s *stranger) sendGarbageSnapshots(ctx context.Context) error {
	err := s.c.Await(ctx, "all have a snapshot", func() bool {
		return !slices.ContainsFunc(s.c.nodes, func(n *node) bool {
			seen, _ := s.c.Last(n)
			return seen.Snapshot == 0
		})
	})
	if err != nil {
		return err
	}
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	const garbage = "this is no snapshot"
	for _, n := range now.followers {
		for _, index := range []uint64{now.Last + 1, now.Last + 1<<20, 1 << 40, 1 << 62, 1<<64 - 1} {
			s.tell(ctx, n, append(now.snapshotHeader(int64(len(garbage)), fields{"LastLogIndex": index}), garbage...))
		}
		s.tell(ctx, n, now.snapshotHeader(0))
		s.tell(ctx, n, append(now.snapshotHeader(-1), garbage...))
	}
	return nil
}

// sendManyMembers sends the followers a configuration with a million servers, each encoded in
// one byte.
func (s *stranger) sendManyMembers(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	const million = 1 << 20
	servers := "\x81\xa7Servers\xdd\x00\x10\x00\x00" + strings.Repeat("\x80", million)
	for _, n := range now.followers {
		s.tell(ctx, n, now.snapshotHeader(0, fields{"Configuration": []byte(servers)}))
	}
	return nil
}

// sendEndlessSnapshots announces many snapshots of a terabyte, and sends only a few kilobytes
// of each.
func (s *stranger) sendEndlessSnapshots(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	s.crowd(ctx, 60, func(l *line, _ *rand.Rand) {
		if _, err := l.Write(now.snapshotHeader(1 << 40)); err == nil {
			l.repeat(make([]byte, 1<<10), 10, holdTime/10)
		}
	})
	return nil
}

// sendHugeNames sends vote requests in which the candidate's ID or address is several megabytes
// long. A voter that granted such a request would store that ID or address with its vote.
func (s *stranger) sendHugeNames(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	name := strings.Repeat("x", 8<<20)
	for i, from := range []identity{{"x", name}, {name, outsider.addr}, {now.followers[0].id, name}} {
		s.tell(ctx, now.victim(), transferVote(from, now.Term+uint64(i)+1))
	}
	return nil
}

// forgeLogLines sends server names that contain line breaks, and checks that the names do not
// create lines of their own in the followers' log output.
func (s *stranger) forgeLogLines(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	const forged = "\nthis line is forged"
	from := identity{"x" + forged, "\x1b[2J\r" + forged}
	for _, n := range now.followers {
		size := n.LogSize()
		s.tell(ctx, n, vote(from, now.Term+1), transferVote(from, now.Term+1), preVote(from, now.Term+1), heartbeat(from, now.Term),
			encode(timeoutNow, from), encode(installSnapshot, from, fields{"Term": now.Term}))
		if n.logSays(size, forged) {
			return fmt.Errorf("a stranger writes lines of its own into the log of %s", n.id)
		}
	}
	return nil
}

// together combines several attacks into one. The combined attack runs them concurrently, each with
// its own simulated attacker.
func together(all ...attack) attack {
	return attack{fmt.Sprintf("%s, and %d others", all[0].name, len(all)-1), func(s *stranger, ctx context.Context) error {
		errs := make(chan error)
		for _, a := range all {
			other := &stranger{c: s.c, did: s.did, rng: rand.New(rand.NewPCG(s.rng.Uint64(), 0))}
			go func() { errs <- a.run(other, ctx) }()
		}
		var err error
		for range all {
			err = errors.Join(err, <-errs)
		}
		return err
	}}
}

// mix runs a few random groups of simultaneous attacks.
func (s *stranger) mix(ctx context.Context) error {
	const rounds, strangers = 3, 3
	for range rounds {
		all := mixable()
		s.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
		if err := together(all[:strangers]...).run(s, ctx); err != nil {
			return err
		}
	}
	return nil
}
