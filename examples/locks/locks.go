package main

import (
	"cmp"
	"fmt"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

// Enqueue gives a session the last place in the queue of a lock, unless it has a claim already.
type Enqueue struct {
	Lock    string
	Session uint64
}

func (c Enqueue) Apply(s *State, tx *raftstate.Tx) (none, error) {
	session, ok := s.Sessions.Get(c.Session)
	if !ok {
		return none{}, errNoSession
	}
	if _, ok := session.Claims.Get(c.Lock); ok {
		return none{}, nil
	}
	session.Claims.Set(c.Lock, Claim{Place: tx.Index})
	s.Sessions.Set(c.Session, session)
	s.editQueue(c.Lock, func(queue *Queue) { queue.Set(tx.Index, c.Session) })
	if _, isHeld := s.Leases.Get(c.Lock); !isHeld {
		s.passOn(tx, c.Lock)
	}
	return none{}, nil
}

// Withdraw gives up a session's place in the queue of a lock. If the session holds the lock by now,
// it keeps it, and gets the lease with the token that releases it.
type Withdraw struct {
	Lock    string
	Session uint64
}

func (c Withdraw) Apply(s *State, tx *raftstate.Tx) (lease Lease, err error) {
	claim, err := s.claimOf(c.Session, c.Lock)
	if err != nil {
		return Lease{}, err
	}
	if claim.Token != 0 {
		lease, _ = s.Leases.Get(c.Lock)
	} else {
		s.dropClaim(tx, c.Session, c.Lock, claim)
	}
	return lease, nil
}

// Leave is like Withdraw, but also releases the lock, so a late one would end the session's next
// hold. Only servers of version 1 propose it, and it stays for their logs.
type Leave struct {
	Lock    string
	Session uint64
}

func (c Leave) Apply(s *State, tx *raftstate.Tx) (none, error) {
	claim, err := s.claimOf(c.Session, c.Lock)
	if err == nil {
		s.dropClaim(tx, c.Session, c.Lock, claim)
	}
	return none{}, err
}

func (s *State) claimOf(id uint64, lock string) (Claim, error) {
	session, ok := s.Sessions.Get(id)
	if !ok {
		return Claim{}, errNoSession
	}
	claim, ok := session.Claims.Get(lock)
	if !ok {
		return Claim{}, errNoClaim
	}
	return claim, nil
}

func (s *State) dropClaim(tx *raftstate.Tx, id uint64, lock string, claim Claim) {
	if claim.Token != 0 {
		s.passOn(tx, lock)
		return
	}
	s.editSession(id, func(session *Session) { session.Claims.Delete(lock) })
	s.editQueue(lock, func(queue *Queue) { queue.Delete(claim.Place) })
}

// passOn takes a lock from its holder, if any, and gives it to the first session in its queue.
func (s *State) passOn(tx *raftstate.Tx, lock string) {
	former, _ := s.Leases.Get(lock)
	s.editSession(former.Session, func(session *Session) { session.Claims.Delete(lock) })
	s.Leases.Delete(lock)
	queue, _ := s.Queues.Get(lock)
	for place, id := range queue.All() {
		s.editQueue(lock, func(queue *Queue) { queue.Delete(place) })
		s.editSession(id, func(session *Session) {
			session.Claims.Set(lock, Claim{place, tx.Index})
			s.Leases.Set(lock, Lease{Owner: session.Owner, Token: tx.Index, Session: id})
		})
		break
	}
}

func (s *State) editQueue(lock string, edit func(*Queue)) {
	queue, _ := s.Queues.Get(lock)
	if edit(&queue); queue.Len() > 0 {
		s.Queues.Set(lock, queue)
	} else {
		s.Queues.Delete(lock)
	}
}

// Acquire takes a free lock for the time TTL, without a session.
type Acquire struct {
	Lock, Owner string
	TTL         time.Duration
}

func (c Acquire) Apply(s *State, tx *raftstate.Tx) (Lease, error) {
	if lease, isHeld := s.Leases.Get(c.Lock); isHeld {
		return Lease{}, fmt.Errorf("%w by %s", errHeld, lease.Owner)
	}
	return s.hold(tx, c.Lock, Lease{Owner: c.Owner, Token: tx.Index}, c.TTL), nil
}

// Renew makes a lock without a session last for at least the time TTL from now.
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
	if lease.Session != 0 {
		return Lease{}, errInSession
	}
	if tx.Version >= 1 {
		// A late renewal must not undo a longer one. Version 0 stored no time, and allowed a minute.
		c.TTL = max(c.TTL, cmp.Or(lease.TTL, time.Minute))
	}
	return s.hold(tx, c.Lock, lease, c.TTL), nil
}

// hold stores a lock without a session, and sets its end anew.
func (s *State) hold(tx *raftstate.Tx, lock string, lease Lease, ttl time.Duration) Lease {
	if tx.Version >= 1 {
		lease.TTL = ttl
		tx.Lease(lock, ttl, Release{lock, lease.Token})
	} else {
		tx.After(lock, ttl, Release{lock, lease.Token})
	}
	s.Leases.Set(lock, lease)
	return lease
}

// Release releases the lock that a token holds, at the request of its owner or at its lease's end.
type Release struct {
	Lock  string
	Token uint64
}

func (c Release) Apply(s *State, tx *raftstate.Tx) (Lease, error) {
	if lease, isHeld := s.Leases.Get(c.Lock); !isHeld || lease.Token != c.Token {
		return Lease{}, errNotYours
	}
	s.passOn(tx, c.Lock)
	tx.Cancel(c.Lock)
	return Lease{}, nil
}
