package raft

import (
	"errors"
	"fmt"
	"slices"
)

// This file detects lost data at the start, by comparing a node's snapshots with its other stores. The node refuses to
// start if its cluster relies on the lost data.
//
// A snapshot is stored only after its term is durable in the StableStore, and log entries are compacted only after the snapshot
// that covers them is stored. So if a snapshot's term exceeds the stored term, the snapshot is damaged or from another cluster,
// or the StableStore was replaced. And a log that ends before the newest snapshot has lost entries, unless that snapshot came
// from a leader.

// provenHistory records how far this server's log once reached, as shown by its snapshots, including unusable
// ones.
type provenHistory struct {
	newest *SnapshotMeta // the newest snapshot; nil if there is none
	base   string        // the ID of the last snapshot received from a leader that replaced the log
}

// historyFromSnapshots finds the newest snapshot among the listed and the damaged ones. It skips snapshots that
// the FSM never restored, since the log need not reach those.
func historyFromSnapshots(snaps SnapshotStore, listed []*SnapshotMeta, lacking unrestored) provenHistory {
	p := provenHistory{base: lacking.base}
	if s, ok := snaps.(damageLister); ok {
		listed = slices.Concat(listed, s.damaged())
	}
	for _, meta := range listed {
		if !lacking.has(meta) && (p.newest == nil || newerSnapshot(meta, p.newest) > 0) {
			p.newest = meta
		}
	}
	return p
}

// checkTerm returns an error if a stored snapshot's term is higher than this server's current term. If the StableStore
// is empty (term 0), the server's real term is unknown, so checkTerm accepts any snapshot.
func (n *node) checkTerm(meta *SnapshotMeta) error {
	if n.hard.term == 0 || meta.Term <= n.hard.term {
		return nil
	}
	return fmt.Errorf("the snapshot has term %d, but this server's current term is only %d: "+
		"the snapshot has damaged metadata, or belongs to another server", meta.Term, n.hard.term)
}

// remedy is appended to every error about lost data. It tells the operator how to repair the server.
const remedy = "remove this server from the cluster and add it again empty; only if no other server has the data restore its files from a copy" +
	", or keep them and see what raftctl recover can save"

// errOnlyCopy means that the log ends before a snapshot that is not usable.
var errOnlyCopy = errors.New("can't be used, and this server has no other copy of its data")

// adviceOnLoss ends a log line about lost data. The server goes on running, and what it has left
// may be the only copy. That is certain if it has no other member, as after a recovery.
func (p provenHistory) adviceOnLoss(log *loadedLog) string {
	var members Configuration
	if n := len(log.configs); n > 0 {
		members = log.configs[n-1].config
	} else if p.newest != nil {
		members = p.newest.Configuration
	}
	if len(members.Servers) == 1 {
		return "keep this server's files, since it is the only member, and compare its state with a backup"
	}
	return "keep this server's files, which may be the only copy; if the other servers have the data, " +
		"remove this server from the cluster and add it again on a new directory"
}

// checkLosses detects stores that have lost data. It returns an error if the newest state existed only in a damaged
// snapshot, because other servers rely on the entries that this server has acknowledged. If the StableStore or the log
// is lost, checkLosses only logs an error, since some services deliberately keep those stores in memory.
func (n *node) checkLosses(p provenHistory, log *loadedLog) error {
	switch {
	case n.hard.term == 0 && log.last.index > 0:
		n.logger.Error("the StableStore has forgotten this server's term and vote, and perhaps entries: there are snapshots or entries "+
			"of an earlier life; unless the store is in memory on purpose, "+p.adviceOnLoss(log), "last-index", log.last.index, "last-term", log.last.term,
			"hint", "the StableStore is empty although the log or the snapshot store is not, so this server could vote twice in one term")
	case p.newest == nil && p.base != "" && log.last.index == 0:
		n.logger.Error("the SnapshotStore has lost the snapshot that stood for this server's log; unless the store is in memory on purpose, "+p.adviceOnLoss(log),
			"snapshot", p.base)
	case p.newest == nil:
	case !log.last.atLeast(entryID{p.newest.Index, min(p.newest.Term, n.hard.term)}):
		return fmt.Errorf("snapshot %s %w: the log ends at %d; %s", p.newest.ID, errOnlyCopy, log.last.index, remedy)
	case log.stored < p.newest.Index && p.newest.ID != p.base && n.conf().TrailingLogs > 0:
		n.logger.Error("the LogStore has lost entries: it ends before the newest snapshot; unless the store is in memory on purpose, "+
			"or hashicorp/raft had just received that snapshot, or a recovery or a snapshot with TrailingLogs 0 has just emptied the log, "+p.adviceOnLoss(log), "last-index", log.stored, "snapshot", p.newest.ID)
	}
	return nil
}
