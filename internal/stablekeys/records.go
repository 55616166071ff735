package stablekeys

import (
	"encoding/binary"
	"fmt"

	"github.com/hashicorp/raft/internal/clusterid"
)

// Vote is a server's current term, and the candidate for which it has voted in that term.
type Vote struct {
	Term    uint64
	Address string // the candidate's address; empty if the server has not voted in this term

	// ID is the candidate's server ID; empty if there is no vote, or if hashicorp/raft stored the
	// vote.
	ID string
}

// Vote reads the term and the vote, as written by this library or by hashicorp/raft.
func (k Keys) Vote() (Vote, error) {
	term, err := k.Term()
	if err != nil {
		return Vote{}, fmt.Errorf("failed to load current term: %w", err)
	}
	v := Vote{Term: term}
	voteTerm, err := k.Uint64(LastVoteTerm)
	if err != nil {
		return Vote{}, fmt.Errorf("failed to load last vote term: %w", err)
	}
	if voteTerm != term || voteTerm == 0 {
		return v, nil
	}
	addr, err := k.Bytes(LastVoteCand)
	if err != nil {
		return Vote{}, fmt.Errorf("failed to load last vote candidate: %w", err)
	}
	if len(addr) == 0 {
		return v, nil
	}
	v.Address = string(addr)
	rec, err := k.Bytes(LastVoteID)
	if err != nil {
		return Vote{}, fmt.Errorf("failed to load last vote ID: %w", err)
	}
	v.ID = v.decodeID(rec)
	return v, nil
}

// Encode returns the value of LastVoteID: the term, the address with its length, and the server ID.
func (v Vote) Encode() []byte {
	b := binary.BigEndian.AppendUint64(nil, v.Term)
	b = binary.AppendUvarint(b, uint64(len(v.Address)))
	b = append(b, v.Address...)
	return append(b, v.ID...)
}

// decodeID returns the server ID in a LastVoteID record, or "" if the record has another term or
// address than v. That happens if the server has since voted under hashicorp/raft.
func (v Vote) decodeID(rec []byte) string {
	if len(rec) < 8 || binary.BigEndian.Uint64(rec) != v.Term {
		return ""
	}
	n, k := binary.Uvarint(rec[8:])
	if k <= 0 || n > uint64(len(rec)-8-k) {
		return ""
	}
	names := rec[8+k:]
	if string(names[:n]) != v.Address {
		return ""
	}
	return string(names[n:])
}

// ReadCluster reads the record of the cluster ID. The record's tag is None if there is no record,
// and Absent if the store refuses the key.
func (k Keys) ReadCluster() (r clusterid.Record, isStored bool, err error) {
	value, refusal, failure := k.ReadAdded(Cluster)
	switch {
	case failure != nil:
		return r, false, fmt.Errorf("failed to load the cluster ID: %w", failure)
	case refusal != nil:
		return r, false, nil
	}
	if r, isStored = clusterid.Decode(value); !isStored {
		r.Tag = clusterid.None
	}
	return r, isStored, nil
}

// OpenCluster reads the record of the cluster ID, for a caller that will write the record later. It
// also tests that the store accepts a write of the key, because a store may accept the keys of
// earlier releases and still refuse this one. k.Store must be the result of Check.
func (k Keys) OpenCluster() (clusterid.Record, error) {
	r, isStored, err := k.ReadCluster()
	if err != nil || isStored || k.IsNative || r.Tag == clusterid.Absent {
		return r, err
	}
	if refusal, failure := k.tryAdded(Cluster, r.Encode()); failure != nil {
		return clusterid.Record{}, fmt.Errorf("failed to store the cluster ID: %w", failure)
	} else if refusal != nil {
		return clusterid.Record{}, nil
	}
	return r, nil
}
