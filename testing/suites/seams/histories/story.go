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

// story is a history while it is told.
type story struct {
	*record
	habits
	log      io.Writer
	net      *network
	services []*service

	number  atomic.Int32 // of the last command
	mu      sync.Mutex
	written []string // what was acknowledged
}

func (s *story) acknowledged(command string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.written = append(s.written, command)
}

// through goes through the history and returns what became of each fact that showed.
func (h history) through(log io.Writer) []finding.Finding {
	s := &story{record: newRecord(), habits: h.habits, log: log,
		net: &network{ports: map[raft.ServerAddress]*port{}, off: map[raft.ServerAddress]bool{}}}
	s.scribbled = h.reusesBuffer || h.changesCommands || h.reusesRequests
	found := []finding.Finding{s.told(h)}
	s.record.mu.Lock() // for good: whoever is left behind records nothing any more
	s.print(log)
	for _, f := range facts {
		result := finding.Finding{Part: f.part, Fact: f.name, Holds: true}
		seen := false
		f.look(s.record, func(holds bool, e *event) {
			if seen = true; !holds && result.Holds {
				result.Holds, result.Example = false, e.String()
			}
		})
		if seen {
			found = append(found, result)
		}
	}
	return found
}

// told tells the story, and ends it with an orderly stop of all servers.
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
	return f
}

// broken is why a story could not be told to its end.
type broken struct{ error }

func (s *story) must(what string, err error) {
	if err != nil {
		panic(broken{fmt.Errorf("%s: %w", what, err)})
	}
}

// soon waits for what must come about.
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

// write has the leader replicate n commands, one after the other.
func (s *story) write(n int, among ...*service) {
	for range n {
		s.must("Apply", s.leader(among...).apply())
	}
}

// agree waits until all FSMs hold the same, all that was acknowledged, and nothing that nobody wrote.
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
