package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

// tally counts operations by kind and outcome.
func tally(history []op) map[kind]map[outcome]int {
	counts := map[kind]map[outcome]int{}
	for _, k := range []kind{put, get, remove, look} {
		counts[k] = map[outcome]int{}
	}
	for _, o := range history {
		counts[o.Kind][o.Outcome]++
	}
	return counts
}

// exercised returns an error if the run has tested too little. That is the case if some kind of
// fault or operation never occurred, or if nothing was checked.
func (s *session) exercised() error {
	var idle suite.Findings
	if len(s.faults) == 0 {
		idle.Add("no fault has a name that matches %q", s.o.faults)
	}
	for _, f := range s.faults {
		if s.felt[f.name] == 0 {
			idle.Add("fault %q did not happen", f.name)
		}
	}
	history, _ := s.clients.snapshot()
	for k, by := range tally(history) {
		if by[done] == 0 {
			idle.Add("no %s was done", k)
		}
	}
	if s.judged == 0 {
		idle.Add("no key was checked")
	}
	return idle.Err()
}

func (s *session) setDoing(what string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.doing = what
}

func (s *session) line() string {
	history, _ := s.clients.snapshot()
	lead := "nobody"
	if n := s.c.Leader(); n != nil {
		lead = n.id
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprintf("%5v %-14s %d operations, %s leads", s.c.Now().Round(time.Second), s.doing, len(history), lead)
}

// summary prints the run's counts of operations and faults.
func (s *session) summary(verdict error) {
	history, _ := s.clients.snapshot()
	fmt.Fprintf(s.o.out, "%v, %d operations\n", s.c.Now().Round(time.Second), len(history))
	counts := tally(history)
	for _, k := range []kind{put, remove, get, look} {
		fmt.Fprintf(s.o.out, "  %-7s %6d done %5d refused %5d unknown\n", k, counts[k][done], counts[k][refused], counts[k][unknown])
	}
	fmt.Fprintln(s.o.out, "faults: how often each ran, and the longest time until all nodes served again")
	for _, f := range s.faults {
		fmt.Fprintf(s.o.out, "  %-18s %4d %6v\n", f.name, s.felt[f.name], s.worst[f.name])
	}
	if s.nemesis.smallDisk() == nil {
		fmt.Fprintln(s.o.out, "  full disk: skipped, because this process may not mount a file system")
	}
	stops := 0
	for _, n := range s.c.nodes {
		stops += n.AllowedFailures()
	}
	fmt.Fprintf(s.o.out, "%d terms with a leader, by node %s; %d snapshots sent; nodes stopped by a full disk: %d\n",
		len(s.c.leaders.of), s.leadersByNode(), s.c.installs, stops)
	if verdict == nil {
		fmt.Fprintf(s.o.out, "porcupine: all %d keys linearizable; states equal; logs clean\n", s.judged)
	}
}

func (s *session) leadersByNode() string {
	by := map[string]int{}
	for _, id := range s.c.leaders.of {
		by[id]++
	}
	var parts []string
	for id, n := range by {
		parts = append(parts, fmt.Sprint(id, ":", n))
	}
	slices.Sort(parts)
	return strings.Join(parts, " ")
}

// writeHistory writes the history to a file in the run's directory, as one line of JSON per
// operation.
func (s *session) writeHistory() (err error) {
	f, err := os.Create(filepath.Join(s.dir, "history.jsonl"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	w := bufio.NewWriter(f)
	history, _ := s.clients.snapshot()
	lines := json.NewEncoder(w)
	for _, o := range history {
		if err := lines.Encode(o); err != nil {
			return err
		}
	}
	return w.Flush()
}
