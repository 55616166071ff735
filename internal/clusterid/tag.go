// Package clusterid holds the rules by which servers found a cluster, agree on an ID, and refuse
// other clusters (R38). It has no clock, disk or network, so its tests can explore every history of
// a small cluster.
//
// Every message carries its sender's [Tag], which holds no cluster ID, a provisional ID (an offer),
// or a final ID (a binding one). A server with a binding ID is called bound.
//
//  1. A bound server refuses any message with a different binding ID, and a leader's request with a
//     different offered ID, before it looks at the term. Messages without an ID pass, so older
//     versions can take part. ([Tag.Refuses])
//  2. A follower copies the leader's tag from each request that matches the follower's log, and
//     stores the tag before the entries. If the leader has no ID, the follower keeps its own ID,
//     but only as an offer. ([Tag.Follow])
//  3. A cluster's first leader offers a random ID. A later leader that is not bound first learns
//     the IDs of a majority of the voters. If these voters hold one ID, the leader offers that ID.
//     If they hold several, the leader waits for all members. If they hold none, the leader
//     generates a random ID, once no further member is expected to report. ([Begin],
//     [Agreement.Advance])
//  4. An offered ID becomes binding once a majority of the voters has stored it with an entry of
//     the leader's term. The leader turns it back into an offer if less than a majority of the
//     voters can store an ID. ([Agreement.Advance])
//  5. A stored ID counts only as an offer if a version without cluster IDs has begun a term since
//     the ID was stored. ([Record.AtStart])
//
// Rules 6 to 9, about founding, recovery, new servers and merging, are in the root package's
// guard_cluster_id.go.
//
// A refused message is like a lost message, which Raft tolerates. The one new danger is that
// members of one cluster become bound to different IDs. That cannot happen. An ID becomes binding
// only after a majority has stored it with a committed entry. Every later leader therefore has more
// than the bootstrap entry, and does not count as the first leader. It is either bound already, or
// asks a majority, which includes a server with that ID. If the leader sees one ID, that ID is the
// right one. If the leader sees several, it waits for all members, and each member stops being
// bound when it answers (rule 2). A server with only an offer refuses nobody, so a crash leaves
// nothing harmful. Elections and commits never wait for the ID.
package clusterid

// ID identifies a cluster. It is even, and 0 if it is not known.
type ID uint64

// New converts a random number into a valid cluster ID.
func New(random uint64) ID { return max(ID(random)&^1, 2) }

// Differs reports whether both IDs are known, and are not the same.
func (id ID) Differs(other ID) bool { return id != 0 && other != 0 && id != other }

// Binding returns the tag of a server that is bound to the cluster ID id, and so rejects messages
// of other clusters.
func (id ID) Binding() Tag { return Tag(id) }

// Offer returns the tag of a server that holds the cluster ID id provisionally, and so rejects no
// message. For the ID 0 it returns [None].
func (id ID) Offer() Tag { return Tag(id) | 1 }

// Tag is the value of a message's field Cluster: the sender's cluster ID, plus 1 if the ID is only
// provisional (an offer) and not yet final (binding). Both facts are in one number, so that no
// transport can carry one and drop the other.
type Tag uint64

const (
	Absent Tag = 0 // the sender's version, StableStore or transport does not support cluster IDs
	None   Tag = 1 // the sender can store a cluster ID, but has none yet
)

// ID returns the cluster ID in the tag, whether it is provisional (offered) or final (binding).
func (t Tag) ID() ID { return ID(t &^ 1) }

// Bound returns the cluster ID in the tag if that ID is final (binding), and otherwise 0.
func (t Tag) Bound() ID {
	if t&1 != 0 {
		return 0
	}
	return ID(t)
}

// Provisional returns the tag with its cluster ID, if it has one, as an offer.
func (t Tag) Provisional() Tag {
	if t == Absent {
		return Absent
	}
	return t.ID().Offer()
}

// Refuses reports whether a server rejects a message as coming from another cluster. t is the
// server's own cluster tag, and sender the tag in the message. A provisional (offered) ID is
// compared only if the sender is a leader, because the offer of a candidate or follower may be
// outdated.
func (t Tag) Refuses(sender Tag, isLeader bool) bool {
	if isLeader {
		return t.Bound().Differs(sender.ID())
	}
	return t.Bound().Differs(sender.Bound())
}

// Follow returns a follower's new cluster tag after it accepts a request. t is the follower's
// current tag, and leader is the tag in the request.
func (t Tag) Follow(leader Tag) Tag {
	if leader.ID() == 0 {
		return t.ID().Offer()
	}
	return leader
}
