package disks

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// requestTimeout bounds one attempt to write to a cluster or to read from it.
const requestTimeout = 2 * time.Second

// Member describes a node to start.
type Member struct {
	Where
	Self      raft.Server
	Bootstrap []raft.Server // the initial configuration, at the first start only
}

// Start opens the stores and starts a node that takes snapshots and compacts its log every few
// entries.
func (s *Server) Start(m Member, _ *none) error {
	store, err := stores[m.Kind](m.Dir)
	if err != nil {
		return err
	}
	s.store = store
	snapshots, err := raft.NewFileSnapshotStore(m.Dir, 2, io.Discard)
	if err != nil {
		return err
	}
	_ = os.Remove(string(m.Self.Address)) // a killed process leaves its socket behind
	listener, err := net.Listen("unix", string(m.Self.Address))
	if err != nil {
		return err
	}
	transport := raft.NewNetworkTransport(unixStream{listener}, 2, requestTimeout, io.Discard)

	const timeout = 300 * time.Millisecond
	config := raft.DefaultConfig()
	config.LocalID, config.LogOutput = m.Self.ID, io.Discard
	config.HeartbeatTimeout, config.ElectionTimeout, config.LeaderLeaseTimeout = timeout, timeout, timeout
	config.SnapshotInterval, config.SnapshotThreshold, config.TrailingLogs = 50*time.Millisecond, 16, 8
	if m.Bootstrap != nil {
		err := raft.BootstrapCluster(config, store, store, snapshots, transport, raft.Configuration{Servers: m.Bootstrap})
		if err != nil {
			return err
		}
	}
	s.node, err = raft.NewRaft(config, &s.ledger, store, store, snapshots, transport)
	return err
}

// Propose commits the command with the given number, whichever node leads.
func (s *Server) Propose(number uint64, _ *none) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	_, _, err := s.node.Propose(ctx, numbered(number))
	return errors.Join(err, s.node.Err())
}

// Applied does a linearizable read, and replies with the numbers of the commands that this node has
// applied.
func (s *Server) Applied(_ none, numbers *[]uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	_, err := s.node.ReadIndex(ctx)
	*numbers = s.ledger.read()
	return errors.Join(err, s.node.Err())
}

// unixStream connects nodes through Unix sockets. With TCP, another program could take a node's
// port while the node is down.
type unixStream struct{ net.Listener }

func (unixStream) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("unix", string(address), timeout)
}

// numbered returns the command with the given number.
func numbered(number uint64) []byte {
	return append(binary.BigEndian.AppendUint64(nil, number), content(number, 0)...)
}

// A ledger is a state machine that records the number of each command that it applies. It skips
// commands whose data is corrupt.
type ledger struct {
	mu      sync.Mutex
	numbers []uint64
}

func (l *ledger) Apply(entry *raft.Log) any {
	l.mu.Lock()
	defer l.mu.Unlock()
	if number := binary.BigEndian.Uint64(entry.Data); bytes.Equal(entry.Data, numbered(number)) {
		l.numbers = append(l.numbers, number)
	}
	return nil
}

func (l *ledger) Snapshot() (raft.FSMSnapshot, error) {
	numbers := l.read()
	return raft.SnapshotFunc(func(w io.Writer) error { return json.NewEncoder(w).Encode(numbers) }), nil
}

func (l *ledger) Restore(r io.ReadCloser) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return json.NewDecoder(r).Decode(&l.numbers)
}

func (l *ledger) read() []uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.numbers)
}
