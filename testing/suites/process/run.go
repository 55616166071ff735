package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// options holds the settings of a run.
type options struct {
	kv     string         // directory of the service's source
	binary string         // the path of the service, if it is already built
	nodes  int            // three or more
	fronts []front        // if set, these attacks run instead of faults
	faults *regexp.Regexp // selects faults or attacks by name

	// Every fault runs at least once. The faults then repeat until duration has passed.
	duration time.Duration

	seed    uint64
	clients int
	race    bool     // build the service with the race detector
	flags   []string // further flags of go build

	// dir is the parent of the directory for data and logs; empty for the temporary directory.
	dir string

	keep bool // keep data and logs after success
	out  io.Writer
}

// run builds the service, starts a cluster, runs clients while the nemesis injects faults, and
// checks the result. It leaves no process behind. The error says what went wrong, and where
// the data and logs are.
func run(ctx context.Context, o options) (err error) {
	dir, err := os.MkdirTemp(o.dir, "raft-process-")
	if err != nil {
		return err
	}
	fmt.Fprintf(o.out, "seed %d, %d nodes, data and logs in %s\n", o.seed, o.nodes, dir)
	defer func() {
		switch {
		case err != nil:
			err = fmt.Errorf("%w\nseed %d; data and logs kept in %s", err, o.seed, dir)
		case !o.keep:
			err = os.RemoveAll(dir)
		}
	}()
	if o.binary == "" {
		o.binary = filepath.Join(dir, "kv")
		if _, err := program.Build(ctx, o.kv, o.binary, o.race, o.flags...); err != nil {
			return err
		}
	}
	if o.fronts != nil {
		return standSieges(ctx, o, dir)
	}
	return withCluster(o, dir, func(c *cluster) error {
		s := newSession(c, o, dir)
		err := s.run(ctx)
		s.summary(err)
		return err
	})
}

// withCluster calls f with a cluster that keeps data and logs in dir.
func withCluster(o options, dir string, f func(*cluster) error) error {
	c, err := newCluster(dir, o.binary, o.nodes)
	if err == nil {
		err = f(c)
	}
	return errors.Join(err, c.close(err != nil))
}

// session is one run of a cluster.
type session struct {
	o       options
	dir     string
	c       *cluster
	clients *clients
	nemesis *nemesis
	faults  []fault

	mu    sync.Mutex
	doing string
	felt  map[string]int // how often each fault had an effect and the cluster recovered

	// worst has, for each fault, the longest time until all nodes served requests again.
	worst map[string]time.Duration

	judged int // keys found linearizable
}

func newSession(c *cluster, o options, dir string) *session {
	s := &session{o: o, dir: dir, c: c, doing: "start", felt: map[string]int{}, worst: map[string]time.Duration{}}
	s.clients = newClients(c.nodes, c.Now)
	s.nemesis = &nemesis{c: c, rng: rand.New(rand.NewPCG(o.seed, 0))}
	s.faults = slices.DeleteFunc(s.nemesis.faults(), func(f fault) bool { return !o.faults.MatchString(f.name) })
	return s
}

func (s *session) run(ctx context.Context) error {
	for _, n := range s.c.nodes {
		if err := n.start(); err != nil {
			return err
		}
	}
	ctx, stop := context.WithCancel(ctx)
	for _, n := range s.c.nodes {
		s.c.watch(ctx, n)
	}
	s.c.Report(ctx, s.o.out, s.line)
	err := s.c.awaitWhole(ctx)
	s.clients.start(ctx, s.o.clients, s.o.seed)
	if err == nil {
		err = s.story(ctx)
	}
	stop()
	s.clients.wait()
	err = s.c.Finish(err)
	if err == nil {
		err = s.exercised()
	}
	if err != nil {
		err = errors.Join(err, s.writeHistory())
	}
	return err
}

// story injects the faults in rounds. Each round has every fault once, in a random order that
// depends on the seed, and ends with checks.
func (s *session) story(ctx context.Context) error {
	rng := rand.New(rand.NewPCG(s.o.seed, 1<<32))
	for round := 0; round == 0 || s.c.Now() < s.o.duration; round++ {
		for _, i := range rng.Perm(len(s.faults)) {
			if round > 0 && s.c.Now() >= s.o.duration {
				break
			}
			if err := s.suffer(ctx, s.faults[i]); err != nil {
				return fmt.Errorf("%s: %w", s.faults[i].name, err)
			}
		}
		if err := s.rest(ctx); err != nil {
			return err
		}
	}
	s.setDoing("final checks")
	s.clients.pause()
	defer s.clients.resume()
	history, _ := s.clients.snapshot()
	if err := s.lookEverywhere(ctx, byKey(history)); err != nil {
		return err
	}
	return s.judge()
}

// suffer injects a fault into a busy cluster, and waits until the cluster has recovered.
func (s *session) suffer(ctx context.Context, f fault) error {
	s.setDoing(f.name)
	if err := s.atWork(ctx); err != nil {
		return err
	}
	if err := f.run(ctx); err != nil {
		return err
	}
	over := s.c.Now()
	if err := s.c.awaitWhole(ctx); err != nil {
		return err
	}
	if err := s.clients.serve(ctx); err != nil {
		return err
	}
	took := s.c.Now() - over
	s.mu.Lock()
	defer s.mu.Unlock()
	s.felt[f.name]++
	s.worst[f.name] = max(s.worst[f.name], took.Round(100*time.Millisecond))
	return nil
}

// atWork waits until the clients have made some operations, because a fault in an idle cluster
// tests little.
func (s *session) atWork(ctx context.Context) error {
	const enough = 50
	before, _ := s.clients.snapshot()
	return s.c.Await(ctx, "clients are at work", func() bool {
		now, _ := s.clients.snapshot()
		return len(now) >= len(before)+enough
	})
}

// rest pauses the clients and compares the nodes' states.
func (s *session) rest(ctx context.Context) error {
	s.setDoing("compare states")
	s.clients.pause()
	defer s.clients.resume()
	_, err := s.c.settle(ctx)
	return err
}

// judge runs all checks on the clients' history and on the nodes' logs.
func (s *session) judge() error {
	history, wrong := s.clients.snapshot()
	errs := []error{wrong, checkOrder(history)}
	for _, n := range s.c.nodes {
		errs = append(errs, n.checkLog())
	}
	keys := byKey(history)
	for key, ops := range keys {
		errs = append(errs, checkFinal(ops))
		if err := checkLinearizable(key, ops, s.dir); err != nil {
			// One visualization of a failed history is enough.
			return errors.Join(append(errs, err)...)
		}
	}
	s.judged = len(keys)
	return errors.Join(errs...)
}
