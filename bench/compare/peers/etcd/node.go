package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

const (
	tick          = 100 * time.Millisecond
	electionTicks = 10
	trailing      = 5000 // This many applied entries stay in memory, as in etcd.
)

var errDeposed = errors.New("the node is no longer the leader")

// A node is one member of the cluster, with its log, connections and state machine.
type node struct {
	id       uint64
	listener net.Listener
	disk     *disk
	links    map[uint64]*link
	conns    []net.Conn
	machine  *load.Machine

	inbox     *mailbox[*raftpb.Message]
	proposals *mailbox[*raftpb.Entry]
	calls     *calls
	leads     chan struct{} // This channel is closed when the node becomes the leader.

	stopping chan struct{}
	running  sync.WaitGroup

	// Only the goroutine of run uses these fields.
	raft      *raft.RawNode
	state     raft.StateType
	saving    uint64 // This is the index of the last entry that was handed to the disk.
	saved     uint64 // This is the index of the last entry that the disk has saved.
	compacted uint64
}

// newNode creates the node id with an empty log below dir, and opens its listener.
func newNode(dir string, id, members uint64) (*node, error) {
	n := &node{
		id:        id,
		links:     make(map[uint64]*link),
		machine:   load.NewMachine(),
		inbox:     newMailbox[*raftpb.Message](),
		proposals: newMailbox[*raftpb.Entry](),
		calls:     newCalls(),
		leads:     make(chan struct{}),
		stopping:  make(chan struct{}),
	}
	start := beginning(members)
	var err error
	if n.disk, err = createDisk(filepath.Join(dir, fmt.Sprintf("node-%d", id)), start, n.send); err != nil {
		return nil, err
	}
	if n.raft, err = raft.NewRawNode(n.config(start.Metadata.GetIndex())); err != nil {
		return nil, fmt.Errorf("raft: %w", err)
	}
	n.compacted = start.Metadata.GetIndex()
	if n.listener, err = net.Listen("tcp", "127.0.0.1:0"); err != nil {
		return nil, fmt.Errorf("node %d: %w", id, err)
	}
	return n, nil
}

// beginning returns the snapshot at which every log starts. The snapshot holds the list of members.
func beginning(members uint64) *raftpb.Snapshot {
	s := &raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{Index: new(uint64(1)), Term: new(uint64(1)), ConfState: new(raftpb.ConfState)}}
	for id := uint64(1); id <= members; id++ {
		s.Metadata.ConfState.Voters = append(s.Metadata.ConfState.Voters, id)
	}
	return s
}

func (n *node) config(applied uint64) *raft.Config {
	return &raft.Config{
		ID:              n.id,
		ElectionTick:    electionTicks,
		HeartbeatTick:   1,
		Storage:         n.disk.memory,
		Applied:         applied,
		MaxSizePerMsg:   1 << 20,
		MaxInflightMsgs: 256,
		CheckQuorum:     true,
		PreVote:         true,
		// With asynchronous writes, a flush does not block the leader. The leader keeps sending
		// entries, counting acknowledgements and applying commands.
		AsyncStorageWrites:        true,
		DisableProposalForwarding: true,
		Logger:                    &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	}
}

func (n *node) address() string { return n.listener.Addr().String() }

// connect dials the other nodes. The map holds their addresses by node ID.
func (n *node) connect(addresses map[uint64]string) error {
	for id, address := range addresses {
		if id == n.id {
			continue
		}
		l, err := dial(address)
		if err != nil {
			return fmt.Errorf("node %d: %w", n.id, err)
		}
		n.links[id] = l
		n.conns = append(n.conns, l.conn)
	}
	return nil
}

// start accepts a connection from each other node, and then starts the node's goroutines.
func (n *node) start() error {
	for _, l := range n.links {
		conn, err := n.listener.Accept()
		if err != nil {
			return fmt.Errorf("node %d: %w", n.id, err)
		}
		n.conns = append(n.conns, conn)
		n.spawn(func() error { return receive(conn, n.inbox) })
		n.spawn(func() error { return l.run(n.stopping) })
	}
	n.spawn(func() error { return n.disk.run(n.stopping) })
	n.spawn(n.run)
	return nil
}

// spawn runs the given function in a new goroutine. If the function returns an error, all proposals
// on this node fail with that error.
func (n *node) spawn(part func() error) {
	n.running.Go(func() {
		err := part()
		select {
		case <-n.stopping:
			return
		default:
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "node %d: %v\n", n.id, err)
			n.calls.fail(err)
		}
	})
}

// stop stops the node. No call may be in progress.
func (n *node) stop() error {
	n.stopSending()
	return n.close()
}

// stopSending tells the node's goroutines to end, so that the other nodes can close their
// connections.
func (n *node) stopSending() { close(n.stopping) }

// close closes the node's connections and its WAL. The caller must have called stopSending.
func (n *node) close() error {
	n.listener.Close()
	for _, conn := range n.conns {
		conn.Close()
	}
	n.running.Wait()
	return n.disk.close()
}

// call proposes a command on the leader, and returns when the leader has applied it.
func (n *node) call(command []byte) error {
	data, outcome := n.calls.begin(command)
	n.proposals.put(&raftpb.Entry{Data: data})
	return n.calls.await(outcome)
}

// run is the node's main loop. It handles raft's output, waits for input, and passes all waiting
// input to raft at once.
func (n *node) run() error {
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	var (
		messages  []*raftpb.Message
		proposals []*raftpb.Entry
	)
	for {
		for n.raft.HasReady() {
			if err := n.handle(n.raft.Ready()); err != nil {
				return err
			}
		}
		select {
		case <-n.stopping:
			return nil
		case <-ticker.C:
			n.raft.Tick()
		case <-n.inbox.ready:
		case <-n.proposals.ready:
		}
		messages = n.inbox.take(messages)
		if err := n.step(messages); err != nil {
			return err
		}
		if n.saved < n.saving {
			// While a flush is in progress, hold new proposals back, so that they are flushed and
			// replicated as one batch. Replicating each proposal at once would only add messages.
			continue
		}
		proposals = n.proposals.take(proposals)
		if err := n.propose(proposals); err != nil {
			return err
		}
	}
}

func (n *node) step(messages []*raftpb.Message) error {
	for _, m := range messages {
		if m.GetType() == raftpb.MsgStorageAppendResp {
			n.saved = m.GetIndex()
		}
		if err := n.raft.Step(m); err != nil {
			return fmt.Errorf("message %v from node %d: %w", m.GetType(), m.GetFrom(), err)
		}
	}
	return nil
}

// propose appends all entries in one step. Raft copies the entries.
func (n *node) propose(entries []*raftpb.Entry) error {
	if len(entries) == 0 {
		return nil
	}
	err := n.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: &n.id, Entries: entries})
	if err != nil { // Only the leader accepts proposals.
		return fmt.Errorf("%w: %w", errDeposed, err)
	}
	return nil
}

func (n *node) handle(ready raft.Ready) error {
	if ready.SoftState != nil {
		if err := n.become(ready.SoftState.RaftState); err != nil {
			return err
		}
	}
	for _, m := range ready.Messages {
		if m.GetTo() == raft.LocalApplyThread {
			if err := n.apply(m); err != nil {
				return err
			}
			continue
		}
		if m.GetTo() == raft.LocalAppendThread && len(m.Entries) > 0 {
			n.saving = last(m.Entries)
		}
		n.send(m)
	}
	return nil
}

// send routes each message to the disk, to this node or to a link. Any goroutine may call it.
func (n *node) send(messages ...*raftpb.Message) {
	for _, m := range messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			n.disk.appends.put(m)
		case n.id:
			n.inbox.put(m)
		default:
			n.links[m.GetTo()].queue.put(m)
		}
	}
}

// become records the node's new role. It returns an error if the node has lost its leadership,
// because an election would distort the measurement.
func (n *node) become(state raft.StateType) error {
	was := n.state
	n.state = state
	switch {
	case was == state:
	case state == raft.StateLeader:
		close(n.leads)
	case was == raft.StateLeader:
		return errDeposed
	}
	return nil
}

// apply applies committed entries. Applying is so cheap that the main loop does it itself.
func (n *node) apply(m *raftpb.Message) error {
	for i := range m.Entries {
		// The empty entry that starts a term is not a command.
		if data := m.Entries[i].Data; len(data) > 0 {
			n.machine.Apply(data[idSize:])
		}
	}
	n.calls.finish(m.Entries)
	if err := n.step(m.Responses); err != nil {
		return err
	}
	return n.compact(last(m.Entries))
}

// last returns the index of the last entry.
func last(entries []*raftpb.Entry) uint64 { return entries[len(entries)-1].GetIndex() }

// compact drops applied entries from memory when there are many. It keeps every entry that a
// follower still needs.
func (n *node) compact(applied uint64) error {
	if applied < n.compacted+2*trailing {
		return nil
	}
	to := applied - trailing
	if n.state == raft.StateLeader {
		n.raft.WithProgress(func(_ uint64, _ raft.ProgressType, pr tracker.Progress) {
			to = min(to, pr.Match)
		})
	}
	if to <= n.compacted {
		return nil
	}
	n.compacted = to
	if err := n.disk.memory.Compact(to); err != nil {
		return fmt.Errorf("compact: %w", err)
	}
	return nil
}
