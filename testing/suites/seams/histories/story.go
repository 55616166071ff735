package main

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/seams/histories/finding"
)

// story holds the state of one running test history, such as its network and its recorded calls.
type story struct {
	*record
	habits
	pace     pace
	onlooker *onlooker
	log      io.Writer
	net      *network
	services []*service

	number  atomic.Int32 // the number of the last command
	mu      sync.Mutex
	written []string // the acknowledged commands
}

func (s *story) nextCommand() string { return fmt.Sprintf("command %04d", s.number.Add(1)) }

func (s *story) acknowledged(command string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.written = append(s.written, command)
}

// through runs the history at a pace, and returns one finding for each fact that the history had an
// example of. The recorded calls are judged only at the first pace, at which no store is slow.
// The library's log lines, and then the timeline, go to log.
func (h history) through(p pace, log io.Writer) []finding.Finding {
	r := newRecord()
	s := &story{record: r, habits: h.habits, pace: p, onlooker: &onlooker{record: r}, log: log,
		net: &network{ports: map[raft.ServerAddress]*port{}, off: map[raft.ServerAddress]bool{}}}
	s.scribbled = h.reusesBuffer || h.changesCommands || h.reusesRequests
	done := make(chan struct{})
	go s.onlooker.watch(done)
	found := []finding.Finding{s.told(h)}
	close(done)
	sights := s.onlooker.seen()
	s.record.mu.Lock() // never unlocked, so that leftover goroutines record nothing more
	if log != io.Discard {
		s.print(log, sights)
	}
	if p.name == paces[0].name {
		for _, f := range facts {
			found = judge(found, f.part, f.name, func(see see) { f.look(s.record, see) })
		}
	}
	strayed := slices.DeleteFunc(slices.Clone(sights), func(s *sight) bool { return !s.restoreFailed })
	ordinary := slices.DeleteFunc(sights, func(s *sight) bool { return s.restoreFailed })
	for _, f := range relations {
		found = judge(found, "onlooker", f.name, func(see see) { f.check(ordinary, see) })
	}
	for _, f := range ofFailedRestores {
		found = judge(found, "onlooker", f.name, func(see see) { f.check(strayed, see) })
	}
	return found
}

// judge runs the check of a fact, and appends its finding unless the check has examined nothing.
func judge(found []finding.Finding, part, fact string, check func(see)) []finding.Finding {
	result := finding.Finding{Part: part, Fact: fact, Holds: true}
	seen := false
	check(func(holds bool, example fmt.Stringer) {
		if seen = true; !holds && result.Holds {
			result.Holds, result.Example = false, example.String()
		}
	})
	if !seen {
		return found
	}
	return append(found, result)
}

// told runs the history and stops all servers cleanly. The returned finding says whether both
// succeeded.
func (s *story) told(h history) (f finding.Finding) {
	f = finding.Finding{Part: "service", Fact: finding.Works(h.name), Holds: true}
	defer func() {
		switch p := recover().(type) {
		case nil:
		case broken:
			f.Holds, f.Example = false, p.Error()
		default:
			panic(p)
		}
	}()
	h.tell(s)
	for _, v := range s.services {
		if v.Raft != nil {
			v.stop()
		}
	}
	s.must("the onlooker has seen the end", differs(true, len(s.onlooker.seen()) < maxSights))
	return f
}

// broken is the panic value with which a failed step ends a history.
type broken struct{ error }

func (s *story) must(what string, err error) {
	if err != nil {
		panic(broken{fmt.Errorf("%s: %w", what, err)})
	}
}

// soon waits until condition returns nil, and fails the history after a minute.
func (s *story) soon(what string, condition func() error) {
	err := condition()
	for range 600 {
		if err == nil {
			return
		}
		time.Sleep(100 * time.Millisecond)
		err = condition()
	}
	s.must(what+", after a minute", err)
}

// cluster starts servers as the voters of a new cluster.
func (s *story) cluster(ids ...raft.ServerID) []*service {
	var all []*service
	var voters []raft.Server
	for _, id := range ids {
		v := s.service(id)
		all, voters = append(all, v), append(voters, raft.Server{ID: v.id, Address: v.addr})
	}
	for _, v := range all {
		v.start(voters...)
	}
	return all
}

// leader waits until one of the servers leads.
func (s *story) leader(among ...*service) (leader *service) {
	s.soon("leader", func() error {
		i := slices.IndexFunc(among, func(v *service) bool { return v.State() == raft.Leader })
		if i < 0 {
			return errors.New("none")
		}
		leader = among[i]
		return nil
	})
	return leader
}

// write replicates n commands through the leader, one after the other.
func (s *story) write(n int, among ...*service) {
	for range n {
		s.must("Apply", s.leader(among...).apply())
	}
}

// agree waits until all FSMs have the same commands. Every acknowledged command must be among them,
// and each of them must have been sent by a client.
func (s *story) agree(among ...*service) {
	s.soon("commands", func() error {
		first := among[0].machine.commands()
		for _, c := range s.written {
			if !slices.Contains(first, c) {
				return fmt.Errorf("%s lacks %q", among[0].id, c)
			}
		}
		for _, v := range among {
			commands := v.machine.commands()
			if i := slices.IndexFunc(commands, func(c string) bool { return !strings.HasPrefix(c, "command ") }); i >= 0 {
				return fmt.Errorf("%s applied %q, which nobody wrote", v.id, commands[i])
			}
			if !slices.Equal(commands, first) {
				return fmt.Errorf("%s and %s differ", among[0].id, v.id)
			}
		}
		return nil
	})
}

func without(all []*service, gone *service) []*service {
	return slices.DeleteFunc(slices.Clone(all), func(v *service) bool { return v == gone })
}
