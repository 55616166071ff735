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
)

// front is attacks on clusters of one kind.
type front struct {
	name     string
	tls      bool // nodes talk to each other with it
	believed bool // attacks may have any effect, which is told
	attacks  []attack
}

// fronts are where strangers attack, one after the other.
func fronts() []front {
	return []front{
		{name: "ports without TLS", attacks: attacks()},
		{name: "ports with TLS", tls: true, attacks: append(attacks(), lies()...)},
		{name: "lies in the leader's name, ports without TLS", believed: true, attacks: lies()},
	}
}

// siege is a run in which strangers attack on one front, and everything must be as before
// soon after each attack. One that gives way ends its cluster, and those that are left go on
// with a new one, so that a run tells of all.
type siege struct {
	o        options
	front    front
	dir      string
	end      time.Time
	clusters int
	attacks  []*besieger
}

// besieger is an attack and what it did, at worst where nothing else is said.
type besieger struct {
	attack
	runs      int
	deeds     deeds // of all runs
	elections int
	failed    int           // operations of clients, while it went on
	recovery  time.Duration // until all nodes served again
	memory    int64         // of one node
	gaveWay   error         // not tried again
}

const (
	// oneElection is how long after an attack all nodes serve again at the latest, unless an
	// election takes longer here.
	oneElection = 10 * electionTimeout
	// maxMemory is how much a node may ever need, in bytes.
	maxMemory = 512 << 20
)

// standSieges lets strangers attack on all fronts that have an attack of the chosen names. The
// time is for those where something is to be withstood.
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
	var wrong faults
	for i, g := range sieges {
		g.dir = filepath.Join(dir, fmt.Sprint("front", i+1))
		g.end = time.Now()
		if !g.front.believed {
			g.end = g.end.Add(o.duration / time.Duration(trials))
		}
		if err := g.run(ctx); err != nil {
			wrong.add("%s: %w", g.front.name, err)
		}
	}
	return wrong.err()
}

// run tries every attack, and then again until the time is up. That one gives way is an
// error, unless it is believed: then only what must never be is one.
func (g *siege) run(ctx context.Context) error {
	if err := os.Mkdir(g.dir, 0o755); err != nil {
		return err
	}
	var wrong faults
	for next := g.next(); len(next) > 0; next = g.next() {
		if err := g.besiege(ctx, next); err != nil {
			wrong.add("%w", err)
		}
		if !slices.ContainsFunc(next, func(b *besieger) bool { return b.gaveWay != nil }) {
			break // the time was up, or no attack is to blame
		}
	}
	for _, b := range g.attacks {
		if b.gaveWay != nil && !g.front.believed {
			wrong.add("gave way to %q: %w", b.name, b.gaveWay)
		}
	}
	g.summary()
	return wrong.err()
}

// next returns the attacks that a new cluster is to see: all that were withstood if there
// is time, else those that were not tried.
func (g *siege) next() []*besieger {
	return slices.DeleteFunc(slices.Clone(g.attacks), func(b *besieger) bool {
		return b.gaveWay != nil || b.runs > 0 && time.Now().After(g.end)
	})
}

// seed makes each run of an attack another one, and the same with the same seed of the whole,
// whatever came before it.
func (b *besieger) seed() uint64 {
	h := fnv.New64a()
	fmt.Fprint(h, b.name, b.runs)
	return h.Sum64()
}

// besiege attacks a new cluster until one attack gives way or the time is up. An error is
// what no attack excuses.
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

// withstand lets a stranger attack and returns an error if that had an effect which it
// must not have. One that lasts too long does so each time: else the machine was busy.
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

// suffers lets a stranger attack once, and returns for how long that had an effect after it
// was over. An error is an effect that no attack may have.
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
		err = fmt.Errorf("%d requests were not refused although nobody had proved to be who they named", n)
	}
	return effect, errors.Join(err, s.memoryBounded(b))
}

// servesAgain waits until all nodes follow one leader and serve, and returns how long that
// took.
func (s *session) servesAgain(ctx context.Context) (time.Duration, error) {
	start := s.c.Now()
	err := s.c.awaitWhole(ctx)
	if err == nil {
		err = s.clients.serve(ctx)
	}
	return s.c.Now() - start, err
}

// tookAnElection holds that an attack had an effect for no longer than an election takes on
// this machine, busy as it is: the leader is killed to see that.
func (s *session) tookAnElection(ctx context.Context, effect time.Duration) error {
	start := s.c.Now()
	if err := s.nemesis.killLeader(ctx); err != nil {
		return err
	}
	if _, err := s.servesAgain(ctx); err != nil {
		return err
	}
	if usual := s.c.Now() - start; effect > 2*usual {
		return fmt.Errorf("the nodes served again after %v, and after an election %v", effect, usual)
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

// nothingLost holds that all nodes have the same state, and in it what was acknowledged
// since the history had so many operations.
func (s *session) nothingLost(ctx context.Context, since int) error {
	s.clients.pause()
	defer s.clients.resume()
	history, _ := s.clients.snapshot()
	if err := s.lookEverywhere(ctx, byKey(history[since:])); err != nil {
		return err
	}
	var errs []error
	history, _ = s.clients.snapshot()
	whole := byKey(history) // what was done before may have been asked for later
	for key := range byKey(history[since:]) {
		errs = append(errs, checkFinal(whole[key]))
	}
	return errors.Join(errs...)
}

// memoryBounded holds that no node has needed too much memory.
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
