package main

import (
	"time"

	"github.com/hashicorp/raft/raftstate"
)

// Released commands are frozen, so each version adds a list. docs/guides/raftstate-upgrades.md has
// the rules.
var machine = raftstate.New[State]("locks",
	raftstate.Commands{"acquire": Acquire{}, "renew": Renew{}, "release": Release{}},
	raftstate.Commands{
		"upgrade": Upgrade{}, "open": Open{}, "keep-alive": KeepAlive{}, "close": Close{},
		"enqueue": Enqueue{}, "leave": Leave{}, "put": Put{}, "delete": Delete{},
	},
	raftstate.Commands{"upgrade-2": Upgrade2{}, "withdraw": Withdraw{}},
).BeginWith(Upgrade2{})

// State is the replicated state.
type State struct {
	Leases      raftstate.Map[string, Lease] // The held locks, by name.
	Queues      raftstate.Map[string, Queue] // Only a held lock has a queue.
	Sessions    raftstate.Map[uint64, Session]
	Keys        raftstate.Map[string, Key]
	IsUpgraded  bool // Upgrade has been applied.
	IsUpgraded2 bool // Upgrade2 has been applied.
}

// A Lease is a held lock. The zero Lease stands for a free lock.
type Lease struct {
	Owner   string
	Token   uint64
	Session uint64        `json:",omitzero"`
	TTL     time.Duration `json:"-"` // Only a lock without a session has a time of its own.
}

// A Queue has the IDs of the sessions that wait for a lock, by their places.
type Queue = raftstate.Map[uint64, uint64]

// A Session is a client that is alive, with all that ends with it.
type Session struct {
	Owner  string
	TTL    time.Duration
	Claims raftstate.Map[string, Claim] // By the name of the lock.
	Keys   raftstate.Map[string, bool]
}

// A Claim is a session's place in the queue of a lock, and has a token once it holds that lock.
type Claim struct{ Place, Token uint64 }

// A Key is a text, and the session with which it vanishes, if any.
type Key struct {
	Value   string
	Session uint64 `json:",omitzero"`
}

var (
	errHeld      = raftstate.NewRejection("held", "the lock is held")
	errNotYours  = raftstate.NewRejection("not-yours", "the token does not hold the lock")
	errInSession = raftstate.NewRejection("in-session", "a session holds the lock, so renew that session")
	errNoClaim   = raftstate.NewRejection("no-claim", "the session neither holds the lock nor waits for it")
	errNoSession = raftstate.NewRejection("no-session", "the session has ended, or never existed")
	errNoKey     = raftstate.NewRejection("no-key", "there is no such key")
)

// none is the result of a command that has nothing to tell.
type none struct{}

// Upgrade raises the state to version 1, in which the commands of version 0 use real leases.
type Upgrade struct{}

func (Upgrade) Apply(s *State, _ *raftstate.Tx) (none, error) {
	s.IsUpgraded = true
	return none{}, nil
}

// Upgrade2 raises the state to version 2, so that the first Withdraw does not need all servers.
type Upgrade2 struct{}

func (Upgrade2) Apply(s *State, _ *raftstate.Tx) (none, error) {
	s.IsUpgraded2 = true
	return none{}, nil
}
