package raftonce

import (
	"cmp"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"

	"github.com/hashicorp/raft/internal/private"
)

// This file has the functions that the FSM calls.
//
// Every ticket contains a log index. When the Store forgets a used ticket, head.horizon rises to at
// least that ticket's index, and Do refuses all tickets at or below the horizon. A used ticket is
// thus either still recorded or refused, and is never applied again, even if a client has made it
// up. Do also refuses a ticket unless the ticket's index is below the index of the entry being
// applied. A made-up ticket therefore cannot raise the horizon so far that new tickets are refused.
//
// The stored format must never change. A ticket is a log index and 16 random bytes. Numbers have 8
// bytes, big-endian, and keys use lower-case hexadecimal digits:
//
//   - "t" and a ticket (48 digits) holds the byte 1, and then the command's result.
//   - "q" and a number (16 digits) holds the ticket with that number. Tickets are numbered from 0
//     in the order of their use.
//   - "head" holds the number of the oldest kept ticket, the number of the next ticket, the limit,
//     and the horizon. Without that key, the limit is 100,000 and the others are 0.

// DefaultLimit is the number of tickets that a Store keeps until [SetLimit] is called. It is the
// same in all releases, because servers with different limits would diverge.
const DefaultLimit = 100_000

// These errors are the reasons for refusing a ticket. Neither matches [raft.ErrNoEffect], since
// another copy of the command may take effect.
var (
	// ErrForgotten means that a ticket is too old to tell whether it was used. The outcome of its
	// command is unknown.
	ErrForgotten = errors.New("raftonce: the ticket is too old to tell whether its command was applied: check the state before using a new one")

	// ErrBadTicket means that a ticket is zero, or that its log index is ahead of the log. Such a
	// ticket was made up, belongs to another group, or dates from before a recovery. The refusal is
	// not recorded, so the ticket counts as new once the log has passed its index.
	ErrBadTicket = errors.New("raftonce: the ticket is missing or ahead of this log: get tickets from NewTicket on this cluster")
)

// A Result is the answer of [Do]. An FSM can return it as its response.
type Result struct {
	// Value is a copy of what apply returned when the ticket was first used; nil if apply returned
	// an empty result.
	Value []byte

	Repeated bool // the command had been applied before

	// Refusal is ErrForgotten or ErrBadTicket if this entry was not applied and there is no Value.
	Refusal error
}

// Do calls apply if the ticket is new, and records its result. For a used ticket Do returns the
// first result, even if the command is another one. Call it from FSM.Apply, with the entry's index.
// A refused ticket changes nothing, and is reported in the Result.
//
// An error means that apply or the Store has failed: roll the transaction back, and return
// [raft.Halt]. If apply fails, the ticket is not recorded, and apply must leave no change in
// memory. Some commands, such as an overdraft, are rejected by all servers alike. apply must report
// such a rejection in its result and not as an error, because a Halt would stop all servers.
func Do(s Store, t Ticket, index uint64, apply func() ([]byte, error)) (Result, error) {
	key := recordKey(t)
	record, err := s.Get(key)
	switch {
	case err != nil:
		return Result{}, err
	case len(record) > 0 && record[0] != recordFormat:
		return Result{}, damaged(key)
	case len(record) > 0:
		return Result{Value: valueOf(record), Repeated: true}, nil
	case t.index() == 0 || t.index() >= index:
		return refuse(ErrBadTicket), nil
	}
	h, err := readHead(s)
	if err != nil {
		return Result{}, err
	}
	if t.index() <= h.horizon {
		return refuse(ErrForgotten), nil
	}
	value, err := apply()
	if err != nil {
		return Result{}, err
	}
	record = append([]byte{recordFormat}, value...)
	if err := remember(s, t, key, record); err != nil {
		return Result{}, err
	}
	return Result{Value: valueOf(record)}, nil
}

func refuse(reason error) Result {
	private.RefusedTickets.Add(1)
	return Result{Refusal: reason}
}

// SetLimit sets how many tickets the Store keeps, and forgets the oldest beyond that. A limit of 0
// means [DefaultLimit]. Call it only from FSM.Apply, and take the limit from the command, so that
// all servers change their limit at the same log entry. Handle an error as you would an error from
// [Do].
func SetLimit(s Store, limit uint64) error {
	h, err := readHead(s)
	if err != nil {
		return err
	}
	h.limit = cmp.Or(limit, DefaultLimit)
	return h.trimAndWrite(s)
}

// head describes the queue of used tickets that a Store still remembers. They are numbered in the
// order of their use.
type head struct {
	// first and next are the sequence numbers of the oldest ticket kept and of the next ticket to
	// be recorded.
	first, next uint64

	limit   uint64
	horizon uint64 // the highest log index in any ticket that has been forgotten
}

const (
	headKey = "head"

	// recordFormat is the first byte of each record; it ensures that the record of an empty result
	// does not look like a missing record.
	recordFormat = 1
)

func recordKey(t Ticket) []byte { return hexKey('t', t[:]) }

func queueKey(number uint64) []byte {
	return hexKey('q', binary.BigEndian.AppendUint64(make([]byte, 0, 8), number))
}

// hexKey returns the prefix and then the hexadecimal digits of data, with one allocation.
func hexKey(prefix byte, data []byte) []byte {
	return hex.AppendEncode(append(make([]byte, 0, 1+hex.EncodedLen(len(data))), prefix), data)
}

func valueOf(record []byte) []byte { return append([]byte(nil), record[1:]...) }

func damaged(key []byte) error {
	return fmt.Errorf("raftonce: the Store's value of %q is damaged or missing: rebuild this server's state from a snapshot", key)
}

func readHead(s Store) (head, error) {
	b, err := s.Get([]byte(headKey))
	if err != nil || len(b) == 0 {
		return head{limit: DefaultLimit}, err
	}
	if len(b) != 32 {
		return head{}, damaged([]byte(headKey))
	}
	number := binary.BigEndian.Uint64
	return head{number(b), number(b[8:]), number(b[16:]), number(b[24:])}, nil
}

// remember stores the record of a new ticket under key. It reads the queue's bounds and limit from
// the Store again, because apply may have called SetLimit.
func remember(s Store, t Ticket, key, record []byte) error {
	h, err := readHead(s)
	if err != nil {
		return err
	}
	if err := errors.Join(s.Put(key, record), s.Put(queueKey(h.next), t[:])); err != nil {
		return err
	}
	h.next++
	return h.trimAndWrite(s)
}

// trimAndWrite deletes the oldest tickets until no more than the limit remain, and writes h to the
// Store.
func (h head) trimAndWrite(s Store) error {
	for ; h.next-h.first > h.limit; h.first++ {
		key := queueKey(h.first)
		b, err := s.Get(key)
		if err != nil {
			return err
		}
		if len(b) != len(Ticket{}) {
			return damaged(key)
		}
		t := Ticket(b)
		h.horizon = max(h.horizon, t.index())
		if err := errors.Join(s.Delete(recordKey(t)), s.Delete(key)); err != nil {
			return err
		}
	}
	b := make([]byte, 0, 32)
	for _, number := range []uint64{h.first, h.next, h.limit, h.horizon} {
		b = binary.BigEndian.AppendUint64(b, number)
	}
	return s.Put([]byte(headKey), b)
}
