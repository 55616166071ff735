package raft

import "slices"

// This file decides which indexes a service sees, through CommitIndex, LastIndex and Stats. The
// node's own indexes run ahead of its LogStore: a leader sends entries while it writes them, so two
// followers can commit an entry that the leader has not stored. With hashicorp/raft that never
// happens, and services look these indexes up in their LogStore.
//
// R46: The entries at the visible indexes are in this server's LogStore, or its snapshot covers
// them.
//
//  1. After a start the visible commit index is 0, until this server has committed as a leader, or
//     has heard a leader's index and written the entries that came with it. Services take a server
//     for caught up once it has applied a commit index above 0, and acknowledged commands may
//     follow both the snapshot and the stored log.
//  2. A leader tells followers no more than it shows. Services begin a read on a follower with the
//     leader's CommitIndex, so no follower may have applied more.
//  3. A membership call succeeds only once the visible commit index covers its entry.
//
// The groups of a host show their indexes without regard to the store. A host takes seconds to
// leave a hung disk, and the followers of all its groups would wait that long.

// visibleIndexes are the last entry and the commit index that LastIndex, CommitIndex and Stats
// report to a service. They may be behind the node's own, so that the LogStore has the entries.
type visibleIndexes struct {
	last        entryID
	commitIndex uint64
}

// visibleIndexes returns the last entry and the commit index that the public API reports. They may
// be behind the node's own, because the application expects to find these entries in the LogStore.
func (n *node) visibleIndexes() visibleIndexes {
	return visibleIndexes{n.visibleLastEntry(), n.visibleCommitIndex()}
}

// visibleLastEntry returns the last entry that the public API reports: the last stored one or, on a
// node that is one of many Raft groups on a host, the last appended one.
func (n *node) visibleLastEntry() entryID {
	if n.group != nil {
		return n.log.last
	}
	return n.log.lastStored()
}

// visibleCommitIndex returns the commit index that the public API reports. After a start it is 0
// until a leader has confirmed it and the entries up to it are written, unless RestoreCommittedLogs
// is set. It does not exceed the stored entries, except on a node that is one of many Raft groups
// on a host.
func (n *node) visibleCommitIndex() uint64 {
	switch {
	case !n.commitment.isFromLeader && !n.conf().RestoreCommittedLogs, n.isWritingFirstHeardCommit():
		return 0
	case n.group != nil:
		return n.commit
	default:
		return min(n.commit, max(n.log.durable, n.log.snapshotEnd.index))
	}
}

// isWritingFirstHeardCommit reports whether this server is writing the entries up to the first
// commit index that it has heard. The FSM waits meanwhile, because CommitIndex shows 0 until that
// write ends, and must cover every entry that the FSM gets. The wait does not apply to one of a
// host's many groups, or with RestoreCommittedLogs.
func (n *node) isWritingFirstHeardCommit() bool {
	return n.commitment.firstHeardCommit > 0 && n.group == nil && !n.conf().RestoreCommittedLogs
}

// expireFirstHeardCommit clears the first commit index that this server has heard, once the write
// of the entries up to it has succeeded or failed. The FSM waits while firstHeardCommit is set, and
// must go on after a failure too, since only a snapshot may free the disk.
func (n *node) expireFirstHeardCommit() {
	isWriting := n.log.durable < n.commitment.firstHeardCommit && n.commitment.firstHeardCommit <= n.log.last.index
	if !isWriting {
		n.commitment.firstHeardCommit = 0
	}
}

// commitForFollowers returns the commit index that a leader sends to followers. It does not exceed
// the leader's CommitIndex, because services rely on no follower having applied more than that. The
// result is 0 while the commit index comes from a snapshot that no leader has confirmed.
func (n *node) commitForFollowers() uint64 {
	return min(n.historyGuard.confirmedCommit(), n.visibleCommitIndex())
}

// commitFor returns the commit index for a peer's next request. It returns 0 if the request only
// probes for the end of the matching log, without entries, at a point below the commit index.
// Otherwise a restarted follower would commit its whole log, and look caught up. The exception is a
// probe that is repeated after an error, since that follower may never get further.
func (l *leadership) commitFor(p *peer) uint64 {
	commit := l.commitForFollowers()
	if p.progress.ProbesEmpty() && p.progress.Next <= commit && p.replicator.hasAnswered {
		return 0
	}
	return commit
}

// publishCommitBeforeSending publishes the leader's status, which other goroutines read, if
// followers are about to get a higher commit index than it shows. It must be called before a
// request leaves. A follower can apply the request's commit index before this step ends, and
// CommitIndex and lease reads must cover that.
func (l *leadership) publishCommitBeforeSending() {
	if l.commitForFollowers() > l.published.latest.visible.commitIndex {
		l.publish()
	}
}

// committedChange is a membership call whose entry is committed, and which waits for this server to
// store that entry. The call outlives the leadership.
type committedChange struct {
	index   uint64
	respond func(error)
}

// completeMembershipCalls answers the membership calls whose entries are committed. A call succeeds
// once this server has stored its entry. It fails if that write has failed, or hangs on a former
// leader. Such a call waits longer than a command, because an operator may be removing this very
// server for its slow disk. The status must have been published, because the callers read it next.
func (n *node) completeMembershipCalls() {
	n.committedChanges = slices.DeleteFunc(n.committedChanges, func(c committedChange) bool {
		switch {
		case c.index <= n.visibleCommitIndex():
			c.respond(nil)
		// A failed write has taken the entry out of the log, or a former leader's write hangs.
		case c.index > n.log.last.index, n.leadership == nil && n.writer.isHung(&n.environment):
			c.respond(ErrLeadershipLost)
		default:
			return false
		}
		return true
	})
}

// publishLastWrite raises the index that LastIndex reports, for a write that has outlasted the main
// loop, so that a stopped node agrees with its LogStore.
func (p *published) publishLastWrite(b *batch) {
	if b.err != nil || len(b.entries) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if last := idOf(b.entries[len(b.entries)-1]); last.index > p.latest.visible.last.index {
		p.latest.visible.last = last
		p.cachedCopy.Store(nil)
	}
}
