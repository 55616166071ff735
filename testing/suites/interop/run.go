package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// options holds the settings of a run.
type options struct {
	peers  string   // the directory that has the main packages of the nodes
	mix    []string // the library of each server
	others []string // further libraries that servers switch to during the run
	story  story    // the fixed steps that run first

	// After the fixed steps, random actions run until duration has passed.
	duration time.Duration

	byAddr   bool // server IDs are addresses, and the protocol version is 2
	cuttable bool // servers can be cut off from each other

	// If everyHeir is true, a scenario that loses its leader during Restore is repeated with each
	// library as the next leader.
	everyHeir bool

	noPreVote []string // libraries whose servers don't ask for pre-votes
	ourFlags  []string // further flags for the servers of this repository's library
	seed      uint64
	clients   int
	pace      time.Duration // the average pause between two commands of a client
	dir       string        // the directory for data and logs; if empty, a temporary one is used
	keep      bool          // keep dir after success
	race      bool          // build nodes of this library with the race detector
	covered   *coverage     // counts the scenarios that pass
	out       io.Writer
}

// flags returns the flags for a server that runs the library lib.
func (o options) flags(lib string) []string {
	var flags []string
	if o.byAddr {
		flags = append(flags, "-protocol=2")
	}
	if o.cuttable {
		flags = append(flags, "-cuttable")
	}
	if slices.Contains(o.noPreVote, lib) {
		flags = append(flags, directly...)
	}
	if lib == ours {
		flags = append(flags, o.ourFlags...)
	}
	return flags
}

const checkpointInterval = time.Minute

// run builds the nodes, starts a cluster, writes to it while the nemesis injects faults, and
// checks the result. It leaves no process behind. The error says what went wrong, and where
// the data and logs are.
func run(ctx context.Context, o options) (st stats, err error) {
	st = newStats()
	dir := o.dir
	if dir == "" {
		if dir, err = os.MkdirTemp("", "raft-interop-"); err != nil {
			return st, err
		}
	}
	fmt.Fprintf(o.out, "seed %d, mix %s, data and logs in %s\n", o.seed, strings.Join(o.mix, " "), dir)
	defer func() {
		switch {
		case err != nil:
			err = fmt.Errorf("%w\nseed %d; data and logs kept in %s", err, o.seed, dir)
		case !o.keep:
			err = os.RemoveAll(dir)
		}
	}()
	libs, err := build(ctx, o.peers, dir, slices.Concat(o.mix, o.others), o.race)
	if err != nil {
		return st, err
	}
	c, err := newCluster(dir, o, libs)
	if err != nil {
		return st, err
	}
	s := newSession(c, o, libs)
	err = s.run(ctx)
	return c.stats, err // safe without the lock: all goroutines have ended
}

// session is one run of a cluster.
type session struct {
	o       options
	libs    map[string]library
	c       *cluster
	nemesis *nemesis
	writers *writers

	mu     sync.Mutex
	action string
}

func newSession(c *cluster, o options, libs map[string]library) *session {
	s := &session{o: o, libs: libs, c: c, action: "start"}
	s.nemesis = &nemesis{c: c, rng: rand.New(rand.NewPCG(o.seed, 0)), progress: s.setAction}
	return s
}

func (s *session) setAction(a string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.action = a
}

func (s *session) run(ctx context.Context) error {
	defer s.c.killAll()
	for _, p := range s.c.members() {
		if err := p.start(); err != nil {
			return err
		}
	}
	ctx, stop := context.WithCancel(ctx)
	for _, p := range s.c.members() {
		s.c.watch(ctx, p)
	}
	s.writers = startWriters(ctx, s.c, s.o.clients, s.o.pace, s.o.seed)
	s.nemesis.writers = s.writers
	s.c.Report(ctx, s.o.out, s.line)
	err := s.tell(ctx)
	stop()
	s.c.killAll() // so that no client keeps waiting for an answer
	s.writers.wait()
	err = s.c.Finish(err)
	fmt.Fprintf(s.o.out, "%v\n", s.c.Now().Round(time.Second))
	s.c.stats.print(s.o.out, true)
	return err
}

// tell runs the fixed steps in options.story and then random actions, with checks in between and at
// the end.
func (s *session) tell(ctx context.Context) error {
	if err := s.nemesis.whole(ctx); err != nil {
		return err
	}
	for _, st := range s.o.story(s) {
		if err := s.nemesis.do(ctx, st); err != nil {
			return err
		}
	}
	check := step{"check", s.checkpoint}
	checked := s.c.Now()
	for s.c.Now() < s.o.duration {
		if err := s.nemesis.do(ctx, s.random()); err != nil {
			return err
		}
		if s.c.Now()-checked > checkpointInterval {
			if err := s.nemesis.do(ctx, check); err != nil {
				return err
			}
			checked = s.c.Now()
		}
	}
	return s.nemesis.do(ctx, check)
}

func (s *session) line() string {
	lead, term := "nobody", uint64(0)
	if p := s.c.Leader(); p != nil {
		st, _ := s.c.Last(p)
		lead, term = fmt.Sprintf("%s (%s)", p.id, p.library().name), st.Term
	}
	s.mu.Lock()
	action := s.action
	s.mu.Unlock()
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	st := s.c.stats
	return fmt.Sprintf("%6s %s: %d writes acknowledged, %d unknown, %d refused, %d kills, %s leads in term %d",
		s.c.Now().Round(time.Second), action, st.writes[control.Acked], st.writes[control.Unknown],
		st.writes[control.Refused], st.kills, lead, term)
}

// defaultPeers returns the directory of the nodes' main packages, relative to this directory.
func defaultPeers() string { return filepath.Join(".", "peers") }
