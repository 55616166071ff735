package main

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
)

// This file has the attacks that send random data.

// sendNoise sends random bytes, as port scanners and clients of other protocols do.
func (s *stranger) sendNoise(ctx context.Context) error {
	s.crowd(ctx, 100, func(l *line, rng *rand.Rand) {
		noise := make([]byte, rng.IntN(8<<10))
		for i := range noise {
			noise[i] = byte(rng.Uint32())
		}
		switch rng.IntN(4) {
		case 0:
			noise = append([]byte("GET / HTTP/1.1\r\nHost: x\r\n\r\n"), noise...)
		case 1:
			// The start of a TLS handshake.
			noise = append([]byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"), noise...)
		case 2:
			// The start of a request with 15 fields.
			noise = append([]byte{byte(rng.IntN(5)), 0x8f}, noise...)
		}
		_, _ = l.Write(noise)
	})
	return nil
}

// replay resends requests that the nodes have sent to each other.
func (s *stranger) replay(ctx context.Context) error {
	return s.sendRecorded(ctx, func(b []byte, _ *rand.Rand) []byte { return b })
}

// replayChanged resends recorded requests with some bits flipped. A changed request may still be
// valid, and a node without TLS then takes it for a member's own. The attack therefore leaves out
// the changes whose effect would rightly last: those of data, and those of the cluster ID.
func (s *stranger) replayChanged(ctx context.Context) error {
	return s.sendRecorded(ctx, func(b []byte, rng *rand.Rand) []byte {
		if carriesData(b) {
			return nil
		}
		cluster := clusterField(b)
		for range 1 + rng.IntN(3) {
			b[rng.IntN(len(b))] ^= 1 << rng.IntN(8)
		}
		if clusterField(b) != cluster {
			return nil
		}
		return b
	})
}

// clusterField returns the bytes of the cluster ID in an encoded request, or "" if there is none.
func clusterField(request []byte) string {
	const size = 9 // of a uint64 in MessagePack
	_, rest, _ := bytes.Cut(request, []byte("\xa7Cluster"))
	return string(rest[:min(size, len(rest))])
}

// carriesData reports whether an encoded request has log entries, a snapshot, or commands that a
// follower forwards to its leader.
func carriesData(request []byte) bool {
	switch requestType(request[0]) {
	case installSnapshot, continueSnapshot:
		return true
	case forward:
		const noCommands = "\xa8Commands\xc0" // the field's name and nil, in MessagePack
		return !bytes.Contains(request, []byte(noCommands))
	}
	return bytes.Contains(request, []byte("AppendedAt")) // a field of each entry
}

func (s *stranger) sendRecorded(ctx context.Context, change func([]byte, *rand.Rand) []byte) error {
	tape := s.c.net.tape.all()
	if len(tape) == 0 {
		return errors.New("nothing was recorded")
	}
	s.crowd(ctx, 30, func(l *line, rng *rand.Rand) {
		for range 30 {
			b := change([]byte(tape[rng.IntN(len(tape))]), rng)
			if b != nil && l.ask(b) != nil {
				return
			}
		}
	})
	return nil
}

// sendRandomRequests sends well-formed requests with random values. Any entries in them are at
// indexes that all nodes know to be committed. A node never replaces a committed entry, so it
// cannot be made to store a forged one.
func (s *stranger) sendRandomRequests(ctx context.Context) error {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	s.crowd(ctx, 30, func(l *line, rng *rand.Rand) {
		for range 30 {
			if l.ask(now.randomRequest(rng)) != nil {
				return
			}
		}
	})
	return nil
}

func (now scene) randomRequest(rng *rand.Rand) []byte {
	from := []role{asNobody, asStranger, asFollower, asLeader}[rng.IntN(4)](now)
	number := func() uint64 {
		numbers := []uint64{0, 1, now.Snapshot, now.Commit, now.Last, now.Term, now.Term + 1, rng.Uint64() >> rng.IntN(64)}
		return numbers[rng.IntN(len(numbers))]
	}
	known := rng.Uint64N(now.settled)
	t := requestType(rng.IntN(5))
	all := fields{"Term": number(), "LastLogIndex": number(), "LastLogTerm": number(), "LeadershipTransfer": rng.IntN(2) == 0,
		"Leader": from.addr, "Candidate": from.addr, "PrevLogEntry": known, "PrevLogTerm": number(), "LeaderCommitIndex": known,
		"SnapshotVersion": rng.IntN(3), "ConfigurationIndex": number(), "Size": 0, "ProtocolVersion": rng.IntN(5)}
	if rng.IntN(2) == 0 {
		all["Entries"] = []fields{{"Index": known + 1, "Term": number(), "Type": rng.IntN(8), "Data": "x"}}
	}
	return encode(t, from, all)
}
