package main

import (
	"maps"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// The requests of Raft's wire protocol, made by hand, because a stranger sends what no
// server would: a type byte, a map in MessagePack, and after that a snapshot's bytes.
// What a map lacks is read as zero.

// requestType is the first byte of a request.
type requestType byte

const (
	appendEntries requestType = iota
	requestVote
	installSnapshot
	timeoutNow
	requestPreVote
)

// noError is the first byte of an answer to a request that was not refused: that of an empty string.
const noError = 0xa0

// fields are those of a request, or of an entry in it, by name.
type fields map[string]any

// identity is who a request says that it is from.
type identity struct{ id, addr string }

var (
	nobody   = identity{}
	outsider = identity{"stranger", "127.0.0.1:1"}
)

// encode makes a request from some groups of fields; of two with the same name the
// later one counts.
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

// heartbeat is what a leader of term sends when it has nothing to say.
func heartbeat(from identity, term uint64) []byte {
	return encode(appendEntries, from, fields{"Term": term})
}

// vote asks for a vote against candidates with any log.
func vote(from identity, term uint64) []byte { return encode(requestVote, from, candidacy(term)) }

// transferVote is a vote that the leader is said to have asked for: a live leader is no
// reason to refuse it.
func transferVote(from identity, term uint64) []byte {
	return encode(requestVote, from, candidacy(term), fields{"LeadershipTransfer": true})
}

func preVote(from identity, term uint64) []byte { return encode(requestPreVote, from, candidacy(term)) }

// candidacy is of a candidate whose log is longer than any.
func candidacy(term uint64) fields {
	return fields{"Term": term, "LastLogTerm": term, "LastLogIndex": uint64(1 << 40)}
}
