package raftonce_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftonce"
)

// command adds to a counter, or sets how many tickets the counter keeps.
type command struct {
	Ticket raftonce.Ticket
	Add    int
	Limit  uint64
}

func (c command) encode() []byte {
	data, _ := json.Marshal(c) // these types always encode
	return data
}

// counter is a state machine in memory. The tickets are part of its state.
type counter struct {
	Total   int
	Tickets raftonce.Map
}

func (c *counter) Apply(entry *raft.Log) any {
	var cmd command
	if err := json.Unmarshal(entry.Data, &cmd); err != nil {
		return err // every server rejects a malformed command in the same way
	}
	result, err := raftonce.Do(&c.Tickets, cmd.Ticket, entry.Index, func() ([]byte, error) {
		if cmd.Limit > 0 {
			return nil, raftonce.SetLimit(&c.Tickets, cmd.Limit)
		}
		c.Total += cmd.Add
		return []byte(strconv.Itoa(c.Total)), nil
	})
	if err != nil {
		return raft.Halt(err)
	}
	return result
}

func (c *counter) Snapshot() (raft.FSMSnapshot, error) {
	state := counter{c.Total, c.Tickets.Clone()}
	return raft.SnapshotFunc(func(w io.Writer) error { return json.NewEncoder(w).Encode(state) }), nil
}

func (c *counter) Restore(snapshot io.ReadCloser) error {
	defer snapshot.Close()
	var state counter
	if err := json.NewDecoder(snapshot).Decode(&state); err != nil {
		return err
	}
	*c = state
	return nil
}

// start starts a cluster of one server. Short timeouts let it lead at once.
func start(dir string, fsm raft.FSM) *raftnode.Node {
	conf, short := raft.DefaultConfig(), 50*time.Millisecond
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = short, short, short
	conf.Logger = hclog.NewNullLogger()
	node, err := raftnode.Open(raftnode.Config{Dir: dir, Raft: conf}, fsm)
	check(err)
	return node
}

// add proposes a command that adds 5 and carries the given ticket, and prints the result.
func add(ctx context.Context, node *raftnode.Node, ticket raftonce.Ticket) {
	response, _, err := raftonce.Propose(ctx, node, command{Ticket: ticket, Add: 5}.encode())
	check(err)
	result := response.(raftonce.Result)
	fmt.Printf("total %s, repeated: %v\n", result.Value, result.Repeated)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// This example keeps a counter in memory. A client that has missed the answer resends its command
// with the same ticket, and gets the result of the first attempt.
func Example() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	dir, err := os.MkdirTemp("", "raftonce")
	check(err)
	defer os.RemoveAll(dir)
	node := start(dir, new(counter))
	defer node.Shutdown(ctx)

	first, err := raftonce.NewTicket(ctx, node)
	check(err)
	second, err := raftonce.NewTicket(ctx, node)
	check(err)
	add(ctx, node, first)
	add(ctx, node, second)
	add(ctx, node, first)
	// Output:
	// total 5, repeated: false
	// total 10, repeated: false
	// total 5, repeated: true
}
