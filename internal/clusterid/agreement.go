package clusterid

// Agreement tracks a leader's progress towards a final (binding) cluster ID. The leader first asks
// the members for their IDs, then proposes one ID provisionally (an offer), and finally makes that
// ID binding.
type Agreement struct {
	// Tag is the cluster tag in the leader's messages. It is None while the leader is still asking
	// the members for their IDs.
	Tag Tag

	held [2]ID // up to two distinct cluster IDs that members have reported while Tag is None
}

// Begin returns the initial Agreement of a new leader. own is the leader's current cluster tag.
// isFirst says that the leader's log has only the bootstrap entry: nothing is committed then, so no
// server is bound to a cluster ID. draw generates a random cluster ID.
func Begin(own Tag, isFirst bool, draw func() ID) Agreement {
	switch {
	case own == Absent || own.Bound() != 0:
		return Agreement{Tag: own}
	case !isFirst:
		return Agreement{Tag: None, held: [2]ID{own.ID()}}
	case own.ID() != 0:
		return Agreement{Tag: own}
	default:
		return Agreement{Tag: draw().Offer()}
	}
}

// Member is what a leader knows about another member's cluster tag.
type Member struct {
	Last Tag // the cluster tag in the member's last response

	kept       Tag  // the member's tag when it last acknowledged an entry of this term
	isUntagged bool // the member's last response carried no cluster tag

	// isDeaf is true if the member acknowledged a request without adopting the cluster ID in it,
	// which shows that the transport drops the Cluster field.
	isDeaf bool
}

// HasReported reports whether the member has told the leader which cluster ID it holds, if any.
func (m Member) HasReported() bool { return m.kept != Absent }

// Hear records the cluster tag in a member's successful response.
func (m *Member) Hear(t Tag) {
	if t == Absent {
		*m = Member{isUntagged: true}
		return
	}
	m.Last, m.isUntagged = t, false
}

// Acknowledged records that a member has acknowledged an entry of the leader's term. sent is the
// cluster tag in the request, and t is the tag in the response. Only such an acknowledgement proves
// that the member's tag is on disk and that the member's log belongs to this cluster.
func (a *Agreement) Acknowledged(m *Member, sent, t Tag) {
	m.kept, m.isDeaf = t, t != Absent && sent.ID() != 0 && t.ID() != sent.ID()
	switch id := t.ID(); {
	case a.Tag != None || id == 0 || id == a.held[0]:
	case a.held[0] == 0:
		a.held[0] = id
	default:
		a.held[1] = id
	}
}

// Owes reports whether the leader must send a member an AppendEntries that matches the member's
// log, so that the member adopts the leader's cluster tag or reports its own. A heartbeat is not
// enough, since it proves nothing about the log.
func (a *Agreement) Owes(m Member) bool {
	return a.Tag != Absent && m.Last != Absent && !m.isDeaf && (m.kept != m.Last || a.Tag != None && m.Last != a.Tag)
}

// Census sums up what a leader knows about the cluster IDs of all members.
type Census struct {
	IsCommitted bool // an entry of the leader's term is committed

	// IsWaiting is true if a member that may hold a cluster ID has not reported yet, and the leader
	// still expects its report.
	IsWaiting bool

	// These fields count all voters, those that have reported, those that hold the leader's ID, and
	// those that cannot store an ID.
	voters, reported, holding, unable int

	isIncomplete bool
}

// CountLeader adds the leader to the census, if it is a voter. isStored says that the leader's
// cluster tag is on its disk.
func (c *Census) CountLeader(isStored bool) {
	c.voters++
	c.reported++
	if isStored {
		c.holding++
	}
}

// Count adds a member other than the leader to the census. The argument leader is the cluster tag
// in the leader's messages.
func (c *Census) Count(leader Tag, m Member, isVoter bool) {
	c.isIncomplete = c.isIncomplete || !m.HasReported()
	if !isVoter {
		return
	}
	c.voters++
	switch {
	case m.isUntagged || m.isDeaf:
		c.unable++
	case m.HasReported():
		c.reported++
		if m.kept.ID() == leader.ID() {
			c.holding++
		}
	}
}

// Advance takes the leader's next step, if the census of the members allows: it offers a cluster
// ID, makes the offered ID binding, or turns a binding ID back into an offer. draw generates a
// random cluster ID.
func (a *Agreement) Advance(c Census, draw func() ID) {
	quorum := c.voters/2 + 1
	switch {
	case a.Tag == Absent:
	case a.Tag.Bound() != 0:
		// Too few voters can store the cluster ID, so a later leader might not learn it.
		if c.voters-c.unable < quorum {
			a.Tag = a.Tag.ID().Offer()
		}
	case !c.IsCommitted:
	case a.Tag != None:
		if c.holding >= quorum {
			a.Tag = a.Tag.ID().Binding()
		}
	case c.reported < quorum:
	case a.held[1] != 0 && c.isIncomplete:
		// A member that has not answered may be bound to either cluster ID.
	case a.held[0] != 0:
		*a = Agreement{Tag: a.held[0].Offer()}
	case !c.IsWaiting:
		a.Tag = draw().Offer()
	}
}
