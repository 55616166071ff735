package raftstate

import "github.com/hashicorp/raft/raftstate/internal/btree"

// This file decides whether the entry of a call is new, so that a call which is proposed several
// times is applied once. All servers must decide alike, so these rules must never change.
//
// Each Replica is a session with a random name, and numbers its calls. The session records a call's
// outcome until a later entry says that the call has returned. Every start of a server adds a
// session, so the least recently used ones are evicted, and Horizon rises to their last entries.
//
// A call is applied only by an entry above its At. So if its record was evicted, Horizon is above
// At. Conversely, an unrecorded call with Horizon <= At has never been applied. For a session that
// is kept, only the evictions before its first entry matter, so it has a Horizon of its own.

// maxSessions is the number of sessions that are kept.
const maxSessions = 64

// sessions is the replicated record of recent calls, by which the servers detect duplicates. A
// session holds the calls of one Replica, and the least recently used sessions are evicted.
type sessions struct {
	Sessions Map[string, session]
	Horizon  uint64 // Records of calls up to this log index may have been evicted.
}

// A session is the replicated record of the recent calls (client commands) of one Replica. It lets
// the servers apply a call only once, even if the call is proposed twice.
//
// Each call carries two values: a sequence number, which the Replica counts up, and the log index
// that the Replica had applied when the call began.
type session struct {
	Last uint64 // The log index of the session's last applied call.

	// Horizon is a log index. Whole sessions are evicted to bound the memory, so the records of
	// this Replica's calls up to Horizon may be lost. A call that carries a lower log index may
	// have been applied already, and is refused unless it is in Outcomes.
	Horizon uint64

	Done     uint64               // All calls with lower sequence numbers have returned.
	Outcomes Map[uint64, outcome] // The applied calls from Done on, by sequence number.
}

// A refusal is the response to a call's log entry whose command was not run, because the servers
// cannot rule out that it has run before, and have no result for it.
type refusal string

const (
	refusedAlreadyReturned   refusal = "the call has already returned"
	refusedMaybeEvicted      refusal = "the record of the call may have been evicted"
	refusedFromLongerHistory refusal = "the call began in a longer history, such as that before a recovery"
)

// responseIfDuplicate returns nil if the call in the log entry at index is certainly new, and may
// run. Otherwise it returns the entry's response: the call's recorded *outcome, or a refusal if the
// call may have run before but has no record.
func (s *sessions) responseIfDuplicate(call *envelope, index uint64) any {
	// The records of calls up to this log index may have been evicted.
	evictedUpTo := s.Horizon
	// A session holds the records of one Replica's calls.
	if stored := s.Sessions.tree.Get(call.From); stored != nil {
		evictedUpTo = stored.Horizon
		if recorded := stored.Outcomes.tree.Get(call.Seq); recorded != nil {
			return recorded
		}
		// The calls below Done have returned, and their outcomes were dropped.
		if call.Seq < stored.Done {
			return refusedAlreadyReturned
		}
	}
	// The caller had applied the log up to this index when the call began.
	beganAtIndex := call.At
	switch {
	case beganAtIndex < evictedUpTo:
		return refusedMaybeEvicted
	// A call's entry normally comes after that index. Here the log has become shorter since the
	// call began, as when an operator recovers a cluster that has lost its majority. The call must
	// not run: after the eviction of its record, the case above would miss a repetition, which
	// would run again.
	case beganAtIndex >= index:
		return refusedFromLongerHistory
	}
	return nil
}

// recordOutcome stores the outcome of a new call, applied at index, in the session of the calling
// Replica. It drops the outcomes numbered below call.Done, because those calls have returned. A new
// session may evict the least recently used one.
func (s *sessions) recordOutcome(owner btree.Owner, call *envelope, index uint64, result *outcome) {
	// A session that looks new may have been evicted before. It therefore inherits Horizon, the log
	// index up to which records may be missing.
	next := session{Horizon: s.Horizon}
	if stored := s.Sessions.tree.Get(call.From); stored != nil {
		next = *stored
	} else if s.Sessions.Len() >= maxSessions {
		s.evictOldest(owner)
	}
	next.Last, next.Done = index, max(next.Done, call.Done)
	outcomes := &next.Outcomes.tree
	for seq, first := outcomes.First(); first != nil && seq < next.Done; seq, first = outcomes.First() {
		outcomes.Put(owner, seq, nil)
	}
	outcomes.Put(owner, call.Seq, result)
	s.Sessions.tree.Put(owner, call.From, &next)
}

// evictOldest drops the least recently used session, or the first by name among equally old ones.
// It raises s.Horizon, the log index up to which records of calls may be missing, to the index of
// that session's last call.
func (s *sessions) evictOldest(owner btree.Owner) {
	var oldest *session
	var oldestName string
	for name, stored := range s.Sessions.tree.All {
		if oldest == nil || stored.Last < oldest.Last {
			oldest, oldestName = stored, name
		}
	}
	s.Sessions.tree.Put(owner, oldestName, nil)
	s.Horizon = max(s.Horizon, oldest.Last)
}

// capIndexes lowers all log indexes in s to at most index, the position of the current log. It is
// needed when the log continues below the indexes that a restored snapshot has recorded in s.
//
// The servers detect a duplicate client command by the records in s. Records up to the log index
// s.Horizon may have been evicted, so a command that began before that index is refused as a
// possible duplicate. With a Horizon beyond the end of the log, every new command would be refused.
func (s *sessions) capIndexes(index uint64) {
	s.Horizon = min(s.Horizon, index)
	// A session holds the records of one server's commands, and has a Horizon of its own for them.
	// Last, the index of its last command, raises s.Horizon when the session is evicted.
	for name, stored := range s.Sessions.All() {
		stored.Last, stored.Horizon = min(stored.Last, index), min(stored.Horizon, index)
		s.Sessions.Set(name, stored)
	}
}
