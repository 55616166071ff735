package main

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

// front is a list of attacks, with the kind of cluster that they run against.
type front struct {
	name     string
	tls      bool // the nodes use TLS between them
	believed bool // the attacks may succeed; their effects are only reported
	attacks  []attack
}

// fronts returns the lists of attacks that the flag -attack runs, one list after the other.
func fronts() []front {
	return []front{
		{name: "ports without TLS", attacks: attacks()},
		{name: "ports with TLS", tls: true, attacks: append(attacks(), lies()...)},
		{name: "lies in the leader's name, ports without TLS", believed: true, attacks: lies()},
	}
}

// siege is one run through a list of attacks (a front). The cluster must be back to normal soon
// after each attack. After a successful attack the cluster is discarded, and the remaining attacks
// continue on a new cluster, so that the run reports on all attacks.
type siege struct {
	o        options
	front    front
	dir      string
	end      time.Time
	clusters int
	attacks  []*besieger
}

// besieger holds an attack and the measurements of its effects. Unless noted, each field holds the
// worst value over all runs.
type besieger struct {
	attack
	runs      int
	deeds     deeds // summed over all runs
	elections int
	failed    int           // client operations that failed during the attack
	recovery  time.Duration // the time until all nodes served again
	memory    int64         // the peak memory of one node
	gaveWay   error         // not nil if the attack succeeded; a successful attack is not repeated
}

const (
	// oneElection is the time within which all nodes must serve requests again after an attack. A
	// longer recovery is accepted only if an ordinary election is also slow on this machine.
	oneElection = 10 * electionTimeout
	// maxMemory is the limit on a node's peak memory, in bytes.
	maxMemory = 512 << 20
)

// standSieges runs the attacks that the options select, one list of attacks at a time. A list whose
// attacks are allowed to succeed runs each attack only once. The run's duration is divided evenly
// among the other lists.
func standSieges(ctx context.Context, o options, dir string) error {
	var sieges []*siege
	trials := 0
	for _, f := range o.fronts {
		g := &siege{o: o, front: f, dir: dir}
		for _, a := range f.attacks {
			if o.faults.MatchString(a.name) {
				g.attacks = append(g.attacks, &besieger{attack: a})
			}
		}
		if len(g.attacks) == 0 {
			continue
		}
		sieges = append(sieges, g)
		if !f.believed {
			trials++
		}
	}
	if len(sieges) == 0 {
		return fmt.Errorf("no attack has a name that matches %q", o.faults)
	}
	var wrong suite.Findings
	for i, g := range sieges {
		g.dir = filepath.Join(dir, fmt.Sprint("front", i+1))
		g.end = time.Now()
		if !g.front.believed {
			g.end = g.end.Add(o.duration / time.Duration(trials))
		}
		if err := g.run(ctx); err != nil {
			wrong.Add("%s: %w", g.front.name, err)
		}
	}
	return wrong.Err()
}

// run tries every attack once, and repeats the attacks until the time is up. Normally a successful
// attack is an error. If the attacks are allowed to succeed (front.believed), run fails only if a
// node crashes, or if a node's log shows a panic or a data race.
func (g *siege) run(ctx context.Context) error {
	if err := os.Mkdir(g.dir, 0o755); err != nil {
		return err
	}
	var wrong suite.Findings
	for next := g.next(); len(next) > 0; next = g.next() {
		if err := g.besiege(ctx, next); err != nil {
			wrong.Add("%w", err)
		}
		if !slices.ContainsFunc(next, func(b *besieger) bool { return b.gaveWay != nil }) {
			break // the time was up, or the failure was not caused by an attack
		}
	}
	for _, b := range g.attacks {
		if b.gaveWay != nil && !g.front.believed {
			wrong.Add("the attack %q has succeeded: %w", b.name, b.gaveWay)
		}
	}
	g.summary()
	return wrong.Err()
}

// next returns the attacks to run against a new cluster. If time remains, these are all attacks
// that have not succeeded. Otherwise they are only the attacks not yet tried.
func (g *siege) next() []*besieger {
	return slices.DeleteFunc(slices.Clone(g.attacks), func(b *besieger) bool {
		return b.gaveWay != nil || b.runs > 0 && time.Now().After(g.end)
	})
}

// seed returns a different seed for each run of an attack. It depends only on the attack's
// name and run number, and not on earlier attacks.
func (b *besieger) seed() uint64 {
	h := fnv.New64a()
	fmt.Fprint(h, b.name, b.runs)
	return h.Sum64()
}

// besiege attacks a new cluster until an attack succeeds or the time is up. besiege records a
// success in the attack's gaveWay field instead of returning an error. besiege returns only other
// failures, such as a crash.
func (g *siege) besiege(ctx context.Context, attacks []*besieger) error {
	g.clusters++
	dir := filepath.Join(g.dir, fmt.Sprint("cluster", g.clusters))
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	o := g.o
	o.duration = time.Until(g.end)
	beaten := false
	var alarm error
	err := withCluster(o, dir, func(c *cluster) error {
		if g.front.tls {
			if err := c.secure(dir); err != nil {
				return err
			}
		}
		for _, n := range c.nodes {
			n.limitDescriptors()
			n.keepLongLog()
		}
		s := newSession(c, o, dir)
		s.faults = nil
		for _, b := range attacks {
			s.faults = append(s.faults, fault{b.name, func(ctx context.Context) error {
				err := s.withstand(ctx, b)
				if err != nil && ctx.Err() == nil {
					b.gaveWay, beaten = err, true
				}
				return err
			}})
		}
		err := s.run(ctx)
		alarm = errors.Join(each(c.nodes, (*node).CheckAlive), each(c.nodes, (*node).checkLog))
		return err
	})
	if beaten {
		return alarm
	}
	return err
}

// withstand runs an attack, and returns an error if it had a forbidden effect. A slow recovery
// counts only if it happens in three tries in a row, because the machine may have been busy.
func (s *session) withstand(ctx context.Context, b *besieger) error {
	const tries = 3
	var lasting error
	for range tries {
		effect, err := s.suffers(ctx, b)
		if err != nil || effect <= oneElection {
			return err
		}
		if lasting = s.tookAnElection(ctx, effect); lasting == nil {
			return nil
		}
	}
	return lasting
}

// suffers runs an attack once, and returns how long the cluster took to recover after it. It
// returns an error if the attack had a forbidden effect.
func (s *session) suffers(ctx context.Context, b *besieger) (time.Duration, error) {
	for _, n := range s.c.nodes {
		n.forgetPeak()
	}
	before, _ := s.clients.snapshot()
	terms := s.c.terms()
	x := &stranger{c: s.c, rng: rand.New(rand.NewPCG(s.o.seed, b.seed())), did: &b.deeds}
	b.runs++
	if err := b.run(x, ctx); err != nil {
		return 0, err
	}
	during, _ := s.clients.snapshot()
	b.failed = max(b.failed, failures(during[len(before):]))
	effect, err := s.servesAgain(ctx)
	b.recovery = max(b.recovery, effect)
	b.elections = max(b.elections, s.c.terms()-terms)
	if err == nil {
		err = s.nothingLost(ctx, len(before))
	}
	if n := b.deeds.obeyed.Load(); err == nil && n > 0 {
		err = fmt.Errorf("%d requests were obeyed although their sender had no certificate for the name that they claimed", n)
	}
	return effect, errors.Join(err, s.memoryBounded(b))
}

// servesAgain waits until all nodes follow one leader and serve client requests, and returns how
// long that took.
func (s *session) servesAgain(ctx context.Context) (time.Duration, error) {
	start := s.c.Now()
	err := s.c.awaitWhole(ctx)
	if err == nil {
		err = s.clients.serve(ctx)
	}
	return s.c.Now() - start, err
}

// tookAnElection checks that the recovery from an attack took at most twice as long as an election
// on this machine. To measure how long an election takes, it kills the leader.
func (s *session) tookAnElection(ctx context.Context, effect time.Duration) error {
	start := s.c.Now()
	if err := s.nemesis.killLeader(ctx); err != nil {
		return err
	}
	if _, err := s.servesAgain(ctx); err != nil {
		return err
	}
	if usual := s.c.Now() - start; effect > 2*usual {
		return fmt.Errorf("the nodes served again %v after the attack, but only need %v after an election", effect, usual)
	}
	return nil
}

func failures(history []op) (n int) {
	for _, o := range history {
		if o.Outcome != done {
			n++
		}
	}
	return n
}

// nothingLost checks that all nodes have the same state, and that no acknowledged write is lost. It
// checks only the keys that occur in history[since:], where history is the list of all client
// operations.
func (s *session) nothingLost(ctx context.Context, since int) error {
	s.clients.pause()
	defer s.clients.resume()
	history, _ := s.clients.snapshot()
	if err := s.lookEverywhere(ctx, byKey(history[since:])); err != nil {
		return err
	}
	var errs []error
	history, _ = s.clients.snapshot()
	whole := byKey(history) // the check also needs the earlier operations on these keys
	for key := range byKey(history[since:]) {
		errs = append(errs, checkFinal(whole[key]))
	}
	return errors.Join(errs...)
}

// memoryBounded checks that no node's peak memory has exceeded maxMemory.
func (s *session) memoryBounded(b *besieger) error {
	for _, n := range s.c.nodes {
		size, err := n.peakMemory()
		if err != nil {
			return err
		}
		b.memory = max(b.memory, size)
		if size > maxMemory {
			return fmt.Errorf("%s needed %d MB of memory", n.id, size>>20)
		}
	}
	return nil
}

// summary prints a line for each attack.
func (g *siege) summary() {
	w := len(g.front.name)
	for _, b := range g.attacks {
		w = max(w, len(b.name))
	}
	fmt.Fprintf(g.o.out, "%-*s runs connections   MB answers | elections failed served after  memory\n", w, g.front.name)
	for _, b := range g.attacks {
		verdict := ""
		if b.gaveWay != nil {
			reason, _, _ := strings.Cut(b.gaveWay.Error(), "\n")
			verdict = " GAVE WAY: " + reason
			if g.front.believed {
				verdict = " believed: " + reason
			}
		}
		fmt.Fprintf(g.o.out, "%-*s %4d %11d %4d %7d | %9d %6d %12v %4d MB%s\n", w, b.name, b.runs, b.deeds.connections.Load(),
			b.deeds.sent.Load()>>20, b.deeds.answers.Load(), b.elections, b.failed, b.recovery.Round(10*time.Millisecond), b.memory>>20, verdict)
	}
}
