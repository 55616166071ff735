package hashi

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// A seed describes the log or snapshot with which a node's stores are prefilled before its first
// start.
type seed struct {
	Servers []raft.Server // The first entry of the log is a configuration of these servers.
	Entries int           // This many commands follow the configuration.
	Size    int           // Each command has this many bytes.

	// If Snapshot is true, the commands are in a snapshot and the log is empty.
	Snapshot bool
}

const (
	seedTerm = 1

	// The log is prefilled in batches of at most this many entries and about this many bytes.
	batchEntries = 4096
	batchBytes   = 4 << 20

	// snapshotPiece is the size of a command in a large snapshot.
	snapshotPiece = 64 << 10
)

// write prefills empty stores. It stores the term and the vote, and then the log or the snapshot
// that p describes.
func (p seed) write(logs raft.LogStore, stable raft.StableStore, snaps raft.SnapshotStore) error {
	if err := stable.SetUint64([]byte("CurrentTerm"), seedTerm); err != nil {
		return fmt.Errorf("setting the term: %w", err)
	}
	if err := p.writeVote(stable); err != nil {
		return fmt.Errorf("setting the vote: %w", err)
	}
	if p.Snapshot {
		return p.writeSnapshot(snaps)
	}
	return p.writeLog(logs)
}

// writeVote stores a vote for the first server, as the leader that has written the commands. A seed
// without commands stands for a server that was only bootstrapped, and has never voted.
func (p seed) writeVote(stable raft.StableStore) error {
	if p.Entries == 0 {
		return nil
	}
	if err := stable.Set([]byte("LastVoteCand"), []byte(p.Servers[0].Address)); err != nil {
		return err
	}
	return stable.SetUint64([]byte("LastVoteTerm"), seedTerm)
}

func (p seed) writeLog(logs raft.LogStore) error {
	batch := []*raft.Log{p.entry(1, raft.LogConfiguration, raft.EncodeConfiguration(p.configuration()))}
	size := 0
	c := newCommands(p.Size)
	for i := range p.Entries {
		if len(batch) == batchEntries || size >= batchBytes {
			if err := logs.StoreLogs(batch); err != nil {
				return fmt.Errorf("filling the log: %w", err)
			}
			batch, size = nil, 0 // The slice is not reused, because a store in memory may keep it.
		}
		batch = append(batch, p.entry(uint64(i+2), raft.LogCommand, c.next()))
		size += p.Size
	}
	if err := logs.StoreLogs(batch); err != nil {
		return fmt.Errorf("filling the log: %w", err)
	}
	return nil
}

func (p seed) entry(index uint64, t raft.LogType, data []byte) *raft.Log {
	return &raft.Log{Index: index, Term: seedTerm, Type: t, Data: data, AppendedAt: time.Now()}
}

func (p seed) configuration() raft.Configuration { return raft.Configuration{Servers: p.Servers} }

func (p seed) writeSnapshot(snaps raft.SnapshotStore) error {
	_, encoder := raft.NewInmemTransport("") // Create needs a transport to encode the peers.
	sink, err := snaps.Create(1, uint64(p.Entries)+1, seedTerm, p.configuration(), 1, encoder)
	if err != nil {
		return fmt.Errorf("making a snapshot: %w", err)
	}
	if err := p.copyTo(sink); err != nil {
		return fmt.Errorf("writing a snapshot: %w", errors.Join(err, sink.Cancel()))
	}
	if err := sink.Close(); err != nil {
		return fmt.Errorf("finishing a snapshot: %w", err)
	}
	return nil
}

func (p seed) copyTo(w io.Writer) error {
	c := newCommands(p.Size)
	for range p.Entries {
		if _, err := w.Write(c.next()); err != nil {
			return err
		}
	}
	return nil
}

// machine returns a state machine that has applied all the commands with which p prefills a node.
func (p seed) machine() *load.Machine {
	m := load.NewMachine()
	c := newCommands(p.Size)
	for range p.Entries {
		m.Apply(c.next())
	}
	return m
}

// A commands value generates distinct commands, all of the same size.
type commands struct {
	template []byte
	number   uint64
}

func newCommands(size int) *commands {
	c := &commands{template: make([]byte, size)}
	// Random bytes keep a disk or file system from compressing the data.
	rand.New(rand.NewSource(2)).Read(c.template)
	return c
}

func (c *commands) next() []byte {
	c.number++
	command := append([]byte(nil), c.template...)
	binary.LittleEndian.PutUint64(command, c.number)
	return command
}
