package main

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

// Released commands are frozen. docs/guides/raftstate-upgrades.md shows how to change such a
// service.
var machine = raftstate.New[State]("locks",
	raftstate.Commands{"acquire": Acquire{}, "renew": Renew{}, "release": Release{}},
)

// State is the replicated state.
type State struct {
	Leases raftstate.Map[string, Lease] // The held locks, by name.
}

// A Lease is a held lock. The zero Lease stands for a free lock.
type Lease struct {
	Owner string
	Token uint64
}

var (
	errHeld     = raftstate.NewRejection("held", "the lock is held")
	errNotYours = raftstate.NewRejection("not-yours", "the token does not hold the lock")
)

// Acquire takes a free lock for the time TTL.
type Acquire struct {
	Lock, Owner string
	TTL         time.Duration
}

func (c Acquire) Apply(s *State, tx *raftstate.Tx) (Lease, error) {
	if lease, isHeld := s.Leases.Get(c.Lock); isHeld {
		return Lease{}, fmt.Errorf("%w by %s", errHeld, lease.Owner)
	}
	lease := Lease{Owner: c.Owner, Token: tx.Index}
	s.Leases.Set(c.Lock, lease)
	tx.After(c.Lock, c.TTL, Release{c.Lock, lease.Token})
	return lease, nil
}

// Renew makes a lease last for the time TTL from now.
type Renew struct {
	Lock  string
	Token uint64
	TTL   time.Duration
}

func (c Renew) Apply(s *State, tx *raftstate.Tx) (Lease, error) {
	lease, isHeld := s.Leases.Get(c.Lock)
	if !isHeld || lease.Token != c.Token {
		return Lease{}, errNotYours
	}
	tx.After(c.Lock, c.TTL, Release{c.Lock, c.Token}) // This replaces the lock's timer.
	return lease, nil
}

// Release ends a lease, at the request of its owner or of its timer.
type Release struct {
	Lock  string
	Token uint64
}

func (c Release) Apply(s *State, tx *raftstate.Tx) (Lease, error) {
	if lease, isHeld := s.Leases.Get(c.Lock); !isHeld || lease.Token != c.Token {
		return Lease{}, errNotYours
	}
	s.Leases.Delete(c.Lock)
	tx.Cancel(c.Lock)
	return Lease{}, nil
}
