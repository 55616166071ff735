package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftonce"
	"github.com/hashicorp/raft/raftstate"
)

// This file has the services and their calls.

var ctx = context.Background()

// A call is one row of the table.
type call struct {
	name, server string
	do           func() error
}

// A server is a running node with its calls. fill brings the cluster to the state that they need.
type server struct {
	*raftnode.Node
	fill  func() error
	calls []call
}

type opener func(raftnode.Config) (server, error)

type cluster []server

// start starts three servers, and returns the calls of the leader and of a follower.
func (c *cluster) start(dir string, open opener) (calls []call, err error) {
	join, err := load.FreeAddresses(3)
	if err != nil {
		return nil, err
	}
	conf := raft.DefaultConfig()
	conf.SnapshotInterval, conf.SnapshotThreshold = time.Hour, 1<<40
	for i, address := range join {
		s, err := open(raftnode.Config{Dir: filepath.Join(dir, strconv.Itoa(i)), Advertise: address, Join: join, Raft: conf, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			return nil, err
		}
		*c = append(*c, s)
	}
	for _, s := range *c {
		if _, err := s.ReadIndex(ctx); err != nil {
			return nil, err
		}
	}
	at := slices.IndexFunc(*c, func(s server) bool { return s.State() == raft.Leader })
	if at < 0 {
		return nil, errors.New("the cluster has lost its leader")
	}
	leader, follower := (*c)[at], (*c)[(at+1)%len(*c)]
	for i, l := range leader.calls {
		if calls = append(calls, call{l.name, "leader", l.do}); l.name != apply {
			calls = append(calls, call{l.name, "follower", follower.calls[i].do})
		}
	}
	return calls, leader.fill()
}

func (c *cluster) close() (err error) {
	for _, s := range *c {
		err = errors.Join(err, s.Shutdown(ctx))
	}
	return err
}

const apply = "`Apply`" // only a leader takes it

// plainFSM does nothing but record the ticket at the start of a command, if that has one. It takes
// no snapshots.
type plainFSM struct {
	raft.FSM
	used raftonce.Map
}

func (f *plainFSM) Apply(l *raft.Log) any {
	ticket := raftonce.Ticket(l.Data)
	if ticket == (raftonce.Ticket{}) {
		return nil
	}
	result, err := raftonce.Do(&f.used, ticket, l.Index, func() ([]byte, error) { return nil, nil })
	if err != nil {
		return raft.Halt(err)
	}
	return result
}

func openPlain(config raftnode.Config) (server, error) {
	node, err := raftnode.Open(config, new(plainFSM))
	command := make([]byte, 256)
	return server{node, func() error { return nil }, []call{
		{name: apply, do: func() error { return node.Apply(command, 0).Error() }},
		{name: "`Propose`", do: func() error { _, _, err := node.Propose(ctx, command); return err }},
		{name: "`ReadIndex`", do: func() error { _, err := node.ReadIndex(ctx); return err }},
		{name: "`raftonce`", do: func() error {
			ticket, err := raftonce.NewTicket(ctx, node)
			if err == nil {
				_, _, err = raftonce.Propose(ctx, node, append(ticket[:], command[len(ticket):]...))
			}
			return err
		}},
	}}, err
}

type state struct{ Rows raftstate.Map[int64, row] }

type row struct {
	Owner string
	Count int64
	Note  string
}

// put sets the rows from First to Last.
type put struct {
	First, Last int64
	Row         row
}

func (p put) Apply(s *state, _ *raftstate.Tx) (int64, error) {
	for key := p.First; key <= p.Last; key++ {
		s.Rows.Set(key, p.Row)
	}
	return int64(s.Rows.Len()), nil
}

var machine = raftstate.New[state]("rows", raftstate.Commands{"put": put{}})

func openState(rows int64) opener {
	var keys atomic.Int64
	content, size := row{"owner", 1, strings.Repeat("n", 100)}, fmt.Sprintf(", %s rows", load.Figure(float64(rows), 3))
	anyRow := func() put {
		key := rand.Int64N(rows)
		return put{key, key, content}
	}
	return func(config raftnode.Config) (server, error) {
		replica, err := machine.Open(config)
		if err != nil {
			return server{}, err
		}
		fill := func() (err error) {
			const atOnce = 10_000
			for first := int64(0); first < rows && err == nil; first += atOnce {
				_, err = raftstate.Call(ctx, replica, put{first, min(first+atOnce, rows) - 1, content})
			}
			return err
		}
		return server{replica.Node, fill, []call{
			{name: "`Call`" + size, do: func() error { _, err := raftstate.Call(ctx, replica, anyRow()); return err }},
			{name: "`CallOnce`" + size, do: func() error {
				_, err := raftstate.CallOnce(ctx, replica, strconv.FormatInt(keys.Add(1), 10), time.Hour, anyRow())
				return err
			}},
			{name: "`Read`" + size, do: func() error {
				s, err := replica.Read(ctx)
				if err != nil {
					return err
				}
				if _, ok := s.Rows.Get(rand.Int64N(rows)); !ok {
					return errors.New("a row is missing")
				}
				return nil
			}},
		}}, nil
	}
}
