package raft

// This file owns the commit index. In the paper that index only grows, and only because entries are
// committed. Each other reason to change it has a method here, and no other code assigns it.

// commitment holds the index of the last entry that this server knows to be committed.
type commitment struct {
	commit uint64

	// stored is the LogStore's commit index at the start. Entries up to it must not be overwritten,
	// although they are applied only once commit reaches them.
	stored uint64
}

// protected returns the index of the last entry that no leader may overwrite.
func (c *commitment) protected() uint64 { return max(c.commit, c.stored) }

// raise records that the entries up to index are committed, and reports whether that is news. Only
// node.commitTo calls it, so that only a commit confirms a tentative snapshot (R39).
func (c *commitment) raise(index uint64) bool {
	if index <= c.commit {
		return false
	}
	c.commit = index
	return true
}

// load takes in an index that needs no leader's word: one that was stored before this server's
// start, or that of the bootstrap entry.
func (c *commitment) load(index uint64) { c.commit = max(c.commit, index) }

// protect takes in the LogStore's commit index at the start.
func (c *commitment) protect(index uint64) { c.stored = index }

// adoptSnapshot takes in the index of a snapshot that becomes the log's base, and may be tentative.
func (c *commitment) adoptSnapshot(index uint64) { c.commit = max(c.commit, index) }

// holdInDispute keeps the entries up to index from being overwritten by a leader that contradicts
// them.
func (c *commitment) holdInDispute(index uint64) { c.commit = max(c.commit, index) }

// abandonAfter forgets that the entries after index were committed, because their history is given
// up.
func (c *commitment) abandonAfter(index uint64) { c.commit, c.stored = min(c.commit, index), 0 }

// commitTo raises the commit index to index, if that is higher. A leader also queues the futures of
// the newly committed entries for the FSM, completes a committed membership change, and steps down
// if it is no longer a voter.
func (n *node) commitTo(index uint64) {
	before := n.commit
	if !n.commitment.raise(index) {
		return
	}
	n.forks.committed(n.state == Leader)
	if n.leading == nil {
		return
	}
	change := n.leading.settle(before)
	n.leading.stepDownIfNoVoter()
	if change != nil {
		n.publish() // the caller must see the new status once its future completes
		change.respond(nil)
	}
}
