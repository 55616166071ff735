package main

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft/raftstate"
)

// Open opens a session, which ends unless it is renewed within each TTL.
type Open struct {
	Owner string
	TTL   time.Duration
}

// Opened is the result of Open.
type Opened struct{ ID uint64 }

func (c Open) Apply(s *State, tx *raftstate.Tx) (Opened, error) {
	s.Sessions.Set(tx.Index, Session{Owner: c.Owner, TTL: c.TTL})
	tx.Lease(leaseName(tx.Index), c.TTL, Close{tx.Index})
	return Opened{tx.Index}, nil
}

// leaseName names a session's lease. A lock's lease has the name of the lock, which has no NUL.
func leaseName(session uint64) string { return fmt.Sprint("\x00", session) }

// KeepAlive renews a session. It has no time of its own, so a late one cannot cut the lease short.
type KeepAlive struct{ Session uint64 }

func (c KeepAlive) Apply(s *State, tx *raftstate.Tx) (none, error) {
	session, ok := s.Sessions.Get(c.Session)
	if !ok {
		return none{}, errNoSession
	}
	tx.Lease(leaseName(c.Session), session.TTL, Close(c))
	return none{}, nil
}

// Close ends a session, at the request of its owner or at the end of its lease.
type Close struct{ Session uint64 }

func (c Close) Apply(s *State, tx *raftstate.Tx) (none, error) {
	session, ok := s.Sessions.Get(c.Session)
	if !ok {
		return none{}, errNoSession
	}
	for lock, claim := range session.Claims.All() {
		s.dropClaim(tx, c.Session, lock, claim)
	}
	for key := range session.Keys.All() {
		s.Keys.Delete(key)
	}
	s.Sessions.Delete(c.Session)
	tx.Cancel(leaseName(c.Session))
	return none{}, nil
}

// Put sets a key. The key then belongs to the given session, or to none if that is 0.
type Put struct {
	Key, Value string
	Session    uint64
}

func (c Put) Apply(s *State, _ *raftstate.Tx) (none, error) {
	if _, ok := s.Sessions.Get(c.Session); !ok && c.Session != 0 {
		return none{}, errNoSession
	}
	s.deleteKey(c.Key)
	s.Keys.Set(c.Key, Key{c.Value, c.Session})
	s.editSession(c.Session, func(session *Session) { session.Keys.Set(c.Key, true) })
	return none{}, nil
}

// Delete deletes a key, if it exists.
type Delete struct{ Key string }

func (c Delete) Apply(s *State, _ *raftstate.Tx) (none, error) {
	s.deleteKey(c.Key)
	return none{}, nil
}

func (s *State) deleteKey(name string) {
	key, _ := s.Keys.Get(name)
	s.editSession(key.Session, func(session *Session) { session.Keys.Delete(name) })
	s.Keys.Delete(name)
}

// editSession changes a session, if it exists.
func (s *State) editSession(id uint64, edit func(*Session)) {
	if session, ok := s.Sessions.Get(id); ok {
		edit(&session)
		s.Sessions.Set(id, session)
	}
}
