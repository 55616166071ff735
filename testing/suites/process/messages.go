package main

import (
	"maps"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// This file builds requests of Raft's wire protocol directly, because the simulated attacker sends
// requests that no server would send. A request is a type byte and a MessagePack map, followed by
// the data if it is a snapshot. A field that the map lacks is decoded as zero.

// requestType is the first byte of a request.
type requestType byte

const (
	appendEntries requestType = iota
	requestVote
	installSnapshot
	timeoutNow
	requestPreVote
	forward
	continueSnapshot
)

// noError is the first byte of a successful answer: the encoding of an empty error string.
const noError = 0xa0

// fields holds the fields of a request or of an entry, by name.
type fields map[string]any

// identity is the sender's ID and address that a request claims.
type identity struct{ id, addr string }

var (
	nobody   = identity{}
	outsider = identity{"stranger", "127.0.0.1:1"}
)

// encode builds a request from groups of fields. If two fields have the same name, the later
// one wins.
func encode(t requestType, from identity, groups ...fields) []byte {
	all := fields{"ProtocolVersion": 3}
	if from != nobody {
		all["ID"], all["Addr"] = from.id, from.addr
	}
	for _, g := range groups {
		maps.Copy(all, g)
	}
	return append([]byte{byte(t)}, pack(all)...)
}

// pack encodes a value as hashicorp/raft does.
func pack(value any) (b []byte) {
	codec.NewEncoderBytes(&b, &codec.MsgpackHandle{}).MustEncode(value)
	return b
}

// heartbeat returns an AppendEntries request without entries.
func heartbeat(from identity, term uint64) []byte {
	return encode(appendEntries, from, fields{"Term": term})
}

// vote returns a vote request from a candidate whose log is newer than any node's.
func vote(from identity, term uint64) []byte { return encode(requestVote, from, candidacy(term)) }

// transferVote returns a vote request that is marked as part of a leadership transfer. A voter
// considers such a request even while it has a live leader.
func transferVote(from identity, term uint64) []byte {
	return encode(requestVote, from, candidacy(term), fields{"LeadershipTransfer": true})
}

func preVote(from identity, term uint64) []byte { return encode(requestPreVote, from, candidacy(term)) }

// candidacy returns the fields of a vote request that claims a longer log than any node has.
func candidacy(term uint64) fields {
	return fields{"Term": term, "LastLogTerm": term, "LastLogIndex": uint64(1 << 40)}
}
