package raftonce

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	mathrand "math/rand/v2"
)

// A Ticket identifies a command and all its repetitions. As text and in JSON, a Ticket is 48
// hexadecimal digits. A service may hand that text to its own clients. The zero Ticket is refused.
type Ticket [24]byte

// NewTicket returns a unique ticket that every server accepts. It calls [raft.Raft.ReadIndex], and
// blocks and fails as ReadIndex does. ReadIndex is needed because a ticket holds a log index: with
// the local index of a lagging server, a new ticket could be refused as too old.
func NewTicket(ctx context.Context, node Node) (Ticket, error) {
	var t Ticket
	index, err := node.ReadIndex(ctx)
	if err != nil {
		return t, fmt.Errorf("raftonce: failed to get the log index for a new ticket: %w", err)
	}
	binary.BigEndian.PutUint64(t[:], index)
	rand.Read(t[8:])
	return t, nil
}

// TicketForTest returns a ticket for a test that has no node to ask, such as the workload of
// rafttest.Simulate or rafttest.CheckFSM. The ticket depends only on rng. [Do] accepts it at any
// log index above 1, until the Store first forgets a ticket. A service must use [NewTicket]
// instead.
func TicketForTest(rng *mathrand.Rand) (t Ticket) {
	binary.BigEndian.PutUint64(t[:], 1)
	binary.BigEndian.PutUint64(t[8:], rng.Uint64())
	binary.BigEndian.PutUint64(t[16:], rng.Uint64())
	return t
}

func (t Ticket) index() uint64 { return binary.BigEndian.Uint64(t[:]) }

// String returns the ticket's text.
func (t Ticket) String() string { return hex.EncodeToString(t[:]) }

// MarshalText returns the ticket's text.
func (t Ticket) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText sets the ticket from its text. After an error the ticket is unchanged.
func (t *Ticket) UnmarshalText(text []byte) error {
	b, err := hex.AppendDecode(nil, text)
	if err != nil || len(b) != len(t) {
		return fmt.Errorf("raftonce: %.60q is not a ticket: want the 48 hexadecimal digits of one from NewTicket", text)
	}
	*t = Ticket(b)
	return nil
}
