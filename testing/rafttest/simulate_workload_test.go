package rafttest_test

import (
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftonce"
	"github.com/hashicorp/raft/testing/rafttest"
)

// ticketCounter counts the commands that consist of a valid ticket, and ignores empty ones. Its
// responses do not show a refusal.
type ticketCounter struct {
	Count   int
	Tickets raftonce.Map
}

func (c *ticketCounter) Apply(e *raft.Log) any {
	if len(e.Data) > 0 {
		raftonce.Do(&c.Tickets, raftonce.Ticket(e.Data), e.Index, func() ([]byte, error) { c.Count++; return nil, nil })
	}
	return c.Count
}

func (c *ticketCounter) Snapshot() (raft.FSMSnapshot, error) {
	data, err := json.Marshal(c)
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := w.Write(data); return err }), err
}

func (c *ticketCounter) Restore(r io.ReadCloser) error {
	defer r.Close()
	*c = ticketCounter{}
	return json.NewDecoder(r).Decode(c)
}

func TestSimulateNoticesAWorkloadWithoutEffect(t *testing.T) {
	valid := func(rng *rand.Rand) []byte { ticket := raftonce.TicketForTest(rng); return ticket[:] }
	zero := func(*rand.Rand) []byte { return make([]byte, len(raftonce.Ticket{})) }
	for name, tt := range map[string]struct {
		command          func(*rand.Rand) []byte
		fails, unchanged bool
	}{
		"valid tickets":    {valid, false, false},
		"made-up tickets":  {zero, true, true},
		"some of each":     {func(rng *rand.Rand) []byte { return [][]byte{valid(rng), zero(rng)}[rng.IntN(2)] }, false, false},
		"ignored commands": {func(*rand.Rand) []byte { return nil }, false, true},
	} {
		t.Run(name, func(t *testing.T) {
			report, err := rafttest.SimulateWithErr(t, rafttest.SimulateOptions{
				Nodes: 3, Duration: 5 * time.Second,
				NewFSM:  func() raft.FSM { return new(ticketCounter) },
				Command: func(rng *rand.Rand, _ int) []byte { return tt.command(rng) },
			})
			isRefused := errors.As(err, new(*rafttest.Violation)) && strings.Contains(err.Error(), "TicketForTest")
			if isRefused != tt.fails || err != nil && !isRefused || report.Unchanged != tt.unchanged {
				t.Errorf("the error is %v, and Unchanged is %v", err, report.Unchanged)
			}
		})
	}
}
