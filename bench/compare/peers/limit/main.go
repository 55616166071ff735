// Command limit is the baseline benchmark program. It shows the highest speed at which this
// hardware can replicate a log, by doing only the work that every replicated log must do.
//
// For each batch of commands the leader computes a checksum, sends one frame to each of two
// followers over TCP, and flushes the frame to its own disk. When a follower has flushed the frame
// too, the leader applies the commands and wakes their clients.
//
// The program is not Raft: it has no terms, no timeouts and no log in memory, and a follower
// applies commands without waiting for a commit index. It also has two advantages over a library.
// First, it knows the number of clients, and so can choose the best batch size. Second, it
// overwrites a file of fixed size, so no flush has to allocate space.
package main

import (
	"errors"
	"fmt"
	"log"

	"github.com/hashicorp/raft/bench/compare/load"
)

func main() {
	if load.IsChild() {
		if err := serveParent(); err != nil {
			log.Fatal(err)
		}
		return
	}
	load.Main(map[string]func(load.Flags) (load.Metrics, error){"write": measure})
}

// loneRate is the highest rate at which clients arrive, whatever -rate says. Each client then has a
// flush to itself and waits for no other, which is the limit of latency.
const loneRate = 47

// measure runs the workload "write". It ignores -store.
func measure(f load.Flags) (_ load.Metrics, err error) {
	switch {
	case f.Nodes != 3 || f.Processes != 1 && f.Processes != 3:
		return nil, fmt.Errorf("%d nodes in %d processes: %w", f.Nodes, f.Processes, load.ErrUnsupported)
	case f.Transport != "" || f.Groups != 0 || f.State != 0:
		return nil, fmt.Errorf("-transport, -groups and -state: %w", load.ErrUnsupported)
	case f.Clients < 1 || f.Size < 0:
		return nil, errors.New("-clients must be positive, and -size must not be negative")
	}
	if f.Rate > 0 {
		f.Rate, f.Clients = min(f.Rate, loneRate), 1
	}
	c := new(cluster)
	defer func() { err = errors.Join(err, c.stop()) }()
	if err := c.start(f); err != nil {
		return nil, err
	}
	return load.Write(c, f.Options())
}

// A spec holds the settings of one node. The parent sends it to a child as JSON.
type spec struct {
	Dir    string
	Index  int    // The leader has the index 0.
	Leader string // A follower connects to this address.

	BatchSize int  // A full batch has this many calls.
	FrameSize int  // The frame of a full batch has this many bytes.
	Direct    bool // Writes bypass the page cache.
}

// newSpec returns the leader's spec, with the settings that are fastest for the workload.
func newSpec(f load.Flags) spec {
	s := spec{Dir: f.Dir, BatchSize: f.Clients, FrameSize: frameHeader}
	// If the clients write little data, the latency of the flush dominates, so all clients share
	// one direct write. If they write a lot, CPU time matters too. The clients are then split into
	// two halves: one half prepares a batch while the other half's batch is flushed.
	const muchData = 128 << 10
	if s.Direct = f.Clients*f.Size < muchData; !s.Direct {
		s.BatchSize = max(f.Clients/2, 1)
	}
	s.FrameSize += s.BatchSize * (commandHeader + f.Size)
	return s
}
