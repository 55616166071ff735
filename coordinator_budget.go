package raft

import (
	"time"

	"github.com/hashicorp/raft/internal/budget"
)

// R40: All groups of a process share one memory budget for log entries. Only new proposals and followers that are
// catching up ever wait for memory. Package budget defines how the memory is shared.
//
//   - The first pool covers each group's proposal queues and the entries that its leader has not applied yet.
//     It has a reserve, so that blocked groups leave the others room for batches.
//   - The second pool covers all other cached entries. A group evicts entries to stay within its share.
//   - Each FSM gets a limited number of bytes at a time, whatever the other groups do.
//   - The bytes in flight are limited per destination server. While that limit is exceeded, a peer gets only durable
//     entries, which its replicator reads from disk once they may be sent.

func init() { budget.Of = func(c any) *budget.Host { return c.(*Coordinator).budget } }

// SetMemoryBudget limits the total size in bytes of the entries that all nodes keep in memory; the default is 64 MiB. A
// group may exceed its share by one entry or a small batch, so that no group starves. Call SetMemoryBudget before the first node starts.
func (c *Coordinator) SetMemoryBudget(bytes int) { c.budget.Resize(bytes) }

// proposalShare returns a new share of the memory for proposals, which has no limit without a Coordinator.
func (c *Coordinator) proposalShare() budget.Share {
	if c == nil {
		return budget.Share{}
	}
	return budget.Share{Pool: &c.budget.Proposals}
}

// applyBytes returns how many bytes of entries may be passed to the FSM at a time. At least one entry is always passed.
func (m *groupMember) applyBytes() int {
	if m == nil {
		return maxBatchBytes
	}
	return m.coordinator.budget.ApplyBytes()
}

// lanesTo returns the limits on the bytes that all groups have in flight to a server, or nil without a Coordinator.
func (c *Coordinator) lanesTo(id ServerID) *budget.Destination {
	if c == nil {
		return nil
	}
	return c.budget.To(string(id))
}

// evictEntries shrinks the log's cache. It drops the entries that the FSM and all reachable followers already have, and then
// any that exceed the group's memory share. Thousands of groups cannot each cache megabytes, as a standalone node does.
func (n *node) evictEntries() {
	m, counted := n.group, 0
	hi := min(n.work.applying, n.log.durable)
	if l := n.leading; l != nil {
		l.backlog.applied(l.applied())
		counted = l.backlog.bytes
		for _, p := range l.peers {
			if !p.silent {
				hi = min(hi, p.progress.Match)
			}
		}
	}
	n.log.evict(hi)
	limit := counted + m.cache.Limit()
	if n.log.trimTo(limit); n.log.gone > 0 && (len(n.log.tail) == 0 || n.log.tailBytes+int(n.log.gone) > limit) {
		n.log.moveTail(0)
	}
	m.cache.Hold(max(n.log.tailBytes+int(n.log.gone)-counted, 0))
}

// awaitTurn waits for one of the limited slots for sending snapshots to a peer, and reports whether it got one. Calling release
// frees the slot. Cancelling the transfer frees the slot too, because a cancelled send may still block for a long time.
func (in *outgoingSnapshot) awaitTurn() (release func(), ok bool) {
	if in.lanes == nil {
		return func() {}, true
	}
	turn, done := in.lanes.Snapshots.Open(), make(chan struct{})
	go func() {
		defer turn.Close()
		select {
		case <-in.over:
		case <-done:
		}
	}()
	return func() { close(done) }, turn.Await(1, in.over)
}

// paceOfSnapshots returns the rate limiter for this server's outgoing snapshots, and how long to wait before sending
// the given number of bytes. The nodes of a Coordinator share one limiter. The wait is capped so that each transfer gets at
// least minSendRate; a receiver would consider a slower transfer dead.
func (s *shared) paceOfSnapshots(rate int64, bytes int) (*budget.Rate, time.Duration) {
	if c := s.config.Load().Coordinator; c != nil {
		return &c.budget.SendRate, min(c.budget.SendRate.Pause(rate), time.Duration(bytes)*time.Second/minSendRate)
	}
	return &s.sendRate, s.sendRate.Pause(rate)
}
