package rafttest

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// maxPending limits the number of outstanding calls of one client.
const maxPending = 8

// enqueueTimeout is how long a call waits for a busy leader to accept it.
const enqueueTimeout = time.Second

// simClient is a simulated client, which sends random reads and writes to the servers, mostly to
// the leader. Its calls are asynchronous, so a call that hangs on one server does not keep the
// client from calling the next leader.
type simClient struct {
	*simulation
	number  int
	rng     *rand.Rand // used only by the goroutine that runs simClient.work
	pending atomic.Int32
	wrote   atomic.Bool // the write that tests the cluster's recovery has succeeded
}

func (s *simulation) newClient(number int) *simClient {
	return &simClient{simulation: s, number: number, rng: s.source(uint64(number) + 1)}
}

// work is a simulated client's loop: it starts random reads and writes, occasionally in bursts,
// until fault injection ends.
func (c *simClient) work() {
	for {
		time.Sleep(sim.Around(c.rng, c.opts.Pace))
		if c.healed.Load() {
			return
		}
		calls := 1
		if c.rng.IntN(20) == 0 {
			calls = maxPending
		}
		for ; calls > 0 && c.pending.Load() < maxPending; calls-- {
			c.call()
		}
	}
}

// call starts one random read, write or proposal.
func (c *simClient) call() {
	server := c.anyLeader(c.rng)
	if server == nil {
		return
	}
	if c.opts.Read != nil && c.rng.IntN(3) == 0 {
		c.read(server)
		return
	}
	if c.rng.IntN(4) == 0 {
		w, timeout := c.draw(sim.Pick(c.rng, c.servers()...), c.rng), sim.Around(c.rng, proposeTimeout)
		c.start(func() { c.propose(w, timeout) })
		return
	}
	w := c.draw(server, c.rng)
	c.start(func() { c.write(w) })
}

// simWrite is a client's command, together with the running server instance to which it is sent.
type simWrite struct {
	*life   // nil if the server is down
	server  raft.ServerID
	command []byte
}

// draw generates a random command for a server. The command suits the binary, old or new, that the
// server runs.
func (c *simClient) draw(server *simServer, rng *rand.Rand) simWrite {
	life, command := server.life.Load(), c.opts.Command
	if life != nil && life.fsm.isOld {
		command = c.opts.Upgrade.OldCommand
	}
	return simWrite{life, server.ID(), command(rng, c.number)}
}

// proposeTimeout is the average timeout of a client's call of Propose.
const proposeTimeout = 5 * time.Second

// propose submits a command by calling Propose, and records the outcome in the history. The server
// need not be the leader.
func (c *simClient) propose(w simWrite, timeout time.Duration) {
	if w.life == nil || !c.passesGate(w) {
		return
	}
	ctx, cancel := context.WithTimeout(c.ctx, timeout)
	defer cancel()
	op := c.history.Begin(Operation{Kind: Write, Client: c.number, Server: w.server, Command: w.command})
	response, index, err := w.raft.Propose(ctx, markCommand(op, w.command))
	c.history.End(op, func(op *Operation) {
		op.Outcome, op.Err, op.Index, op.Result = OutcomeOf(err), err, index, response
	})
}

// commandMark is the prefix of commands sent with Propose. Propose cannot set Extensions, so the
// operation's ID follows this prefix in the command's data.
const commandMark = "\x00rafttest.Propose\x00"

func markCommand(op *Operation, command []byte) []byte {
	return slices.Concat([]byte(commandMark), op.Extensions(), command)
}

// unmarkCommand moves the operation's ID from the Data of an entry sent with Propose to the entry's
// Extensions, so that the entry looks like one sent with ApplyLog.
func unmarkCommand(e *raft.Log) {
	if marked, ok := bytes.CutPrefix(e.Data, []byte(commandMark)); ok && len(marked) >= 8 {
		e.Extensions, e.Data = marked[:8:8], marked[8:]
	}
}

// start runs a client's call on a new goroutine, and counts it as outstanding until it returns.
func (c *simClient) start(call func()) {
	c.pending.Add(1)
	c.calls.Add(1)
	go func() {
		defer c.pending.Add(-1)
		defer c.calls.Add(-1)
		call()
	}()
}

// write submits a command with ApplyLog and records the outcome in the history.
func (c *simClient) write(w simWrite) Outcome {
	if w.life == nil || !c.passesGate(w) {
		return Refused
	}
	op := c.history.Begin(Operation{Kind: Write, Client: c.number, Server: w.server, Command: w.command})
	f := w.raft.ApplyLog(raft.Log{Data: w.command, Extensions: op.Extensions()}, enqueueTimeout)
	err := f.Error()
	outcome := OutcomeOf(err)
	c.history.End(op, func(op *Operation) {
		if op.Outcome, op.Err = outcome, err; outcome == Done {
			op.Index, op.Result = f.Index(), f.Response()
		}
	})
	if outcome == Done && c.opts.Hooks.Wrote != nil {
		c.hooked("write", c.opts.Hooks.Wrote(op, w.raft))
	}
	return outcome
}

// readMethods are the ways to make a read linearizable. Each method's wait function returns the
// server whose FSM is safe to read afterwards.
var readMethods = []struct {
	name string
	wait func(s *simulation, asked, other *life) (*life, error)
}{
	{"VerifyLeader", func(_ *simulation, asked, _ *life) (*life, error) {
		return asked, asked.raft.VerifyLeader().Error()
	}},
	{"ReadIndex", func(s *simulation, asked, _ *life) (*life, error) {
		_, err := asked.raft.ReadIndex(s.ctx)
		return asked, err
	}},
	{"ReadIndex for another", func(s *simulation, asked, other *life) (*life, error) {
		index, err := asked.raft.ReadIndex(s.ctx)
		if err != nil {
			return nil, err
		}
		return other, other.raft.WaitApplied(s.ctx, index)
	}},
	{"Barrier", func(_ *simulation, asked, _ *life) (*life, error) {
		return asked, asked.raft.Barrier(enqueueTimeout).Error()
	}},
}

// ReadMethods returns the names of the ways in which a simulation makes reads linearizable.
func ReadMethods() []string {
	var names []string
	for _, m := range readMethods {
		names = append(names, m.name)
	}
	return names
}

// read starts a linearizable read and records the outcome in the history.
func (c *simClient) read(server *simServer) {
	method := readMethods[c.rng.IntN(len(readMethods))]
	asked, other := server.life.Load(), c.servers()[c.rng.IntN(len(c.servers()))].life.Load()
	if asked == nil || other == nil || asked.fsm.isOld || other.fsm.isOld {
		return
	}
	query := c.opts.Query(c.rng, c.number)
	c.start(func() {
		op := c.history.Begin(Operation{Kind: Read, Client: c.number, Server: server.ID(), Via: method.name, Query: query})
		at, err := method.wait(c.simulation, asked, other)
		var result any
		if err == nil {
			result = c.opts.Read(at.fsm.FSM, query)
		}
		c.history.End(op, func(op *Operation) {
			if op.Outcome, op.Err, op.Result = Done, err, result; err != nil {
				op.Outcome = Refused
			}
		})
	})
}
