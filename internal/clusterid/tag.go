// Package clusterid holds the rules by which the servers of a cluster agree on an ID, and refuse other clusters (R38).
// It has no clock, disk or network, so its tests can explore every history of a small cluster.
//
// Every message carries its sender's [Tag]: no ID, an ID that is offered, or an ID that binds.
//
//  1. A bound server refuses any message with another binding ID, and a leader's request with another offered one,
//     before it looks at the term. Messages without an ID pass, so older versions take part. ([Tag.Refuses])
//  2. A follower copies its leader's tag from each request that fits its log, and stores it before the entries. If
//     the leader has no ID, the follower keeps its own as an offer. ([Tag.Follow])
//  3. A cluster's first leader offers a random ID. A later leader that is not bound first learns the IDs of a
//     majority of the voters. If they hold one, it offers that. If they hold several, it waits for all members. If
//     they hold none, it draws one, once no member is expected to report any more. ([Begin], [Agreement.Advance])
//  4. An offer binds once a majority of the voters has stored it with an entry of the leader's term. A leader goes
//     back to offering if the voters that can keep an ID are no majority. ([Agreement.Advance])
//  5. A stored ID is only an offer if an older version has begun a term since. ([Record.AtStart])
//
// Rules 6 to 9, about founding, recovery, new servers and merging, are in the root package's cluster_id.go.
//
// A refusal is a lost message, which Raft tolerates. The one new danger is that two IDs bind members of one cluster.
// An ID binds only after a majority has stored it with a committed entry. So every later leader has more than the
// bootstrap entry, and is bound or asks a majority, which includes a holder. If that leader sees one ID, it is the
// right one. If it sees several, it waits for all members, and answering has unbound them (rule 2). An offer refuses
// nobody, so a crash leaves nothing harmful. Elections and commits never wait for the ID.
package clusterid

// ID identifies a cluster. It is even, and 0 if it is not known.
type ID uint64

// New returns the ID for a random number.
func New(random uint64) ID { return max(ID(random)&^1, 2) }

// Differs reports whether both IDs are known, and are not the same.
func (id ID) Differs(other ID) bool { return id != 0 && other != 0 && id != other }

// Binding returns the tag of a server that id binds.
func (id ID) Binding() Tag { return Tag(id) }

// Offer returns the tag of a server that holds id without being bound by it. For 0 that is [None].
func (id ID) Offer() Tag { return Tag(id) | 1 }

// Tag is the value of a message's field Cluster: an ID, plus 1 unless that ID binds the sender. It is one number, so
// that no transport can carry half of it.
type Tag uint64

const (
	Absent Tag = 0 // the sender's version, StableStore or transport does without IDs
	None   Tag = 1 // the sender can keep an ID, and has none
)

// ID returns the ID in the tag, offered or binding.
func (t Tag) ID() ID { return ID(t &^ 1) }

// Bound returns the ID in the tag if it binds, and otherwise 0.
func (t Tag) Bound() ID {
	if t&1 != 0 {
		return 0
	}
	return ID(t)
}

// Refuses reports whether a server with the tag t refuses a message with the sender's tag. An offer counts only in
// a leader's request: a candidate's or a follower's may be outdated.
func (t Tag) Refuses(sender Tag, isLeader bool) bool {
	if isLeader {
		return t.Bound().Differs(sender.ID())
	}
	return t.Bound().Differs(sender.Bound())
}

// Follow returns the tag of a follower that had t, and has accepted a request with its leader's tag.
func (t Tag) Follow(leader Tag) Tag {
	if leader.ID() == 0 {
		return t.ID().Offer()
	}
	return leader
}
