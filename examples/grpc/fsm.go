package main

import (
	"encoding/json"
	"io"
	"sync"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	pb "github.com/hashicorp/raft/examples/grpc/ticketspb"
)

// tickets is the replicated state, a [raft.FSM]. Raft changes it while clients read it.
type tickets struct {
	mu      sync.RWMutex
	given   []string          // the request IDs in ticket order: given[0] has taken ticket 1
	numbers map[string]uint64 // maps each request ID to its ticket number
}

func newTickets() *tickets { return &tickets{numbers: map[string]uint64{}} }

// Apply runs on every server in the order of the log. It must be deterministic, so it uses no clock
// and no randomness.
//
// A request may be in the log more than once, because a client that gets no answer sends it again.
// Only the first copy takes a ticket.
func (t *tickets) Apply(entry *raft.Log) any {
	var request pb.TakeRequest
	if err := proto.Unmarshal(entry.Data, &request); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	id := request.GetRequestId()
	if number, again := t.numbers[id]; again {
		return number
	}
	t.given = append(t.given, id)
	t.numbers[id] = uint64(len(t.given))
	return t.numbers[id]
}

// last returns the number of the newest ticket, or 0 if no ticket has been taken.
func (t *tickets) last() uint64 {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return uint64(len(t.given))
}

// Snapshot returns at once without copying. That is safe because Apply only appends to the slice,
// and never changes the part that Persist writes.
func (t *tickets) Snapshot() (raft.FSMSnapshot, error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return snapshot(t.given), nil
}

type snapshot []string // the request IDs in tickets.given when the snapshot was taken

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := json.NewEncoder(sink).Encode(s); err != nil {
		return err // Raft cancels the snapshot sink when Persist fails
	}
	return sink.Close()
}

func (snapshot) Release() {}

// Restore replaces the state with the content of a snapshot.
func (t *tickets) Restore(r io.ReadCloser) error {
	defer r.Close()
	var given []string
	if err := json.NewDecoder(r).Decode(&given); err != nil {
		return err
	}
	numbers := make(map[string]uint64, len(given))
	for i, id := range given {
		numbers[id] = uint64(i + 1)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.given, t.numbers = given, numbers
	return nil
}
