package raft

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/clusterid"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/handoff"
	"github.com/hashicorp/raft/internal/logging"
	"github.com/hashicorp/raft/internal/phrase"
)

// This file finds members that have restarted at another address than the configured one.
//
// The leader cannot reach such a server, so the server itself sends the other members a pre-vote
// with LeaderLost set. Like every message, the pre-vote carries its current address, and each
// receiver then probes both addresses.
//
// R33: A member is contacted at a new address only if all of these hold:
//
//  1. No server with its ID responds at the configured address.
//  2. The server at the new address has this cluster's log. A log counts as this cluster's if it
//     shares an entry with the local log, and no entries with the same index and term differ. The
//     first entry does not count, since all identically bootstrapped servers have it. If all
//     comparable entries are compacted, an equal configuration suffices. A server with a differing
//     entry also gets no vote. With the same cluster ID, the first entry may differ.
//  3. That server has missed no configuration that omits the member or gives it another address, as
//     far as this node still knows, nor the admission of a new disk (seat.missedBy). Otherwise an
//     operator may have given the ID to a new machine, and in a partition each side could count one
//     of the two towards its majority.
//
// Such a configuration also ends, for good, a location that was found before it
// (addressBook.reconfigure).
//
// A leader does not hold its own record of a move against the member, until the member has
// acknowledged that record. It keeps this knowledge if it succeeds itself, but not across a restart,
// or once its log has an entry of another leader.
//
// So a member's second move is refused if it comes before the member has stored the record of the
// first, and the leader has restarted or changed in between. Even under the same leader, a move is
// refused before the server's log has reached the entry that added it. That concerns a server that
// was removed and added again, and a new one without a join list, unless the new one has an unused
// ID and no vote yet.
//
// The rule can't tell a replaced machine from its successor in these cases:
//
//   - The configuration has always listed the member at the same address or host name, and no
//     admission has taken its vote. That is so if a server without a join list has got a new disk,
//     if a disk was lost before its promotion, or if the directory was copied and the name was
//     pointed to the copy.
//   - The member is listed at the old machine's address again, and a snapshot has since taken the
//     place of the changes in between.
//   - The old machine runs at the address at which the member is listed now.
//   - AddVoter has given the ID a new address, without a removal. The old machine then passes if it
//     was the leader at that time, or meets voters that have missed the change. With only two
//     voters, the other one also accepts it while it does not know the change to be committed, as
//     after a restart.
//   - A second member was replaced too, by a server without a join list. Until that server's log
//     has reached its own addition, it votes for the old machine. If it has its predecessor's
//     address, it does so even while it is empty.
//   - A copy of the directory was started at a new address. A leader records that as a move, and
//     accepts the original too until the copy acknowledges the record, or until that leader
//     restarts or gets an entry from another leader.
//   - peers.json has given the ID to the new machine, and the old one boots before every survivor
//     has heard from a new leader. It can then be elected. If hashicorp/raft has made the recovery,
//     the old machine may also pass for the member later.
//
// A successor without a vote can be displaced in two more ways: by the old machine's AddServer or
// Host.Join, and after a snapshot by an old machine whose own configuration omits it.
//
// The leader writes a member's new address into the configuration once the member has responded
// there. It does not wait for the member to catch up, because if the others moved meanwhile, nobody
// would know an address that works. The leader writes its own new address once a follower has found
// the leader there and the leader cannot reach itself at the old address. A configured address that
// works is never replaced, because behind NAT or with host names the advertised address always
// differs from it.

// addressBook tracks the members that this node reaches at an address other than their configured
// one.
type addressBook struct {
	env     *environment
	node    addressUser
	configs *configurations
	log     *raftLog

	advertised ServerAddress // the address that this server advertises in its messages

	// askAt is when this server next announces its address; zero while there is no need.
	askAt time.Time

	searches       map[serverRef]bool // the running searches, by the ID and address that they check
	found          map[ServerID]location
	unacknowledged map[ServerID]moveRecord
	foreignServer  serverRef // the last server seen with a member's ID but another cluster's log

	refusals refusedClaims
}

// refusedClaims rate-limits the log lines about servers that use a member's ID, and are not taken
// for the member. There is one log for each part of R33.
type refusedClaims struct{ duplicate, unknown, replaced logging.Failures }

// recurring returns the reason for a refusal that keeps recurring, or nil. Of the two kinds that
// name the server's address, it prefers the more recent, because the server may have moved on.
func (r *refusedClaims) recurring(now time.Time) error {
	newer, older := r.duplicate, r.replaced
	if older.LastAt().After(newer.LastAt()) {
		newer, older = older, newer
	}
	return cmp.Or(newer.Recurring(now), older.Recurring(now), r.unknown.Recurring(now))
}

// addressUser is the part of a node that its address book needs.
type addressUser interface {
	leaderContact() leaderContact
	preVoteRequest(term uint64) *RequestPreVoteRequest
	readdressPeer(s Server)
	lastAdmission(id ServerID) entryID
}

// leaderContact is a node's knowledge of the leader of its term.
type leaderContact struct {
	term       uint64
	leader     serverRef // zero if unknown
	isSelf     bool
	heard      time.Time
	takesCalls bool // the leader accepts forwarded requests
}

func (n *node) leaderContact() leaderContact {
	return leaderContact{n.hardState.term, n.leader, n.state == Leader, n.election.heard, n.forwarding.offer == takesCalls}
}

// readdressPeer redirects replication to a member's given address, if this node is the leader.
func (n *node) readdressPeer(s Server) {
	if l := n.leadership; l != nil {
		if p := l.members.peer(s.ID); p != nil {
			l.readdress(p, s)
		}
	}
}

// location is the new address at which a member was found.
type location struct {
	configured ServerAddress // the address that has failed
	address    ServerAddress
	since      time.Time
}

// moveRecord describes the configuration in which this node, as the leader, has recorded a member's
// move.
type moveRecord struct {
	index   uint64
	term    uint64 // the record's term, or the latest in which this node has since succeeded itself
	address ServerAddress
	before  []listing // what the earlier configurations said about the member
}

// maxSearchesPerMember bounds the running searches (R17). With only one, a replaced machine that
// keeps announcing itself could keep its successor from being found.
const maxSearchesPerMember = 4

// memberSearch is a running check that finds out whether a member has moved to the address that it
// advertises. It sends ForwardIdentity to the configured address, and then ForwardHistory to the
// advertised one. Unless that answer shows that the server is the member, ForwardStatus follows.
// The search belongs to a worker while a request is in flight.
type memberSearch struct {
	member   Server        // the member, with its configured address
	named    ServerAddress // the address that the member advertises
	isAhead  bool          // the server has announced a newer log than the local one
	asks     ForwardKind   // the latest request
	firstErr error         // why the member was not found at its configured address
	claimant claimant      // what the server at the advertised address has answered

	// configurations is a copy of the local configurations, for the worker that compares logs.
	configurations []configEntry
}

// identifiedEvent reports another server's response to a request of a search, or to the question
// whether this node is still a member.
type identifiedEvent struct {
	asked  ServerID
	search *memberSearch
	named  ServerAddress // the address that the server advertises
	err    error         // not nil if the server did not respond, or is not the expected member

	// without is the index of a committed configuration that omits this node. It is 0 if the
	// response reported no such configuration.
	without uint64
}

// memberMovedEvent reports a hint from another server that a member has a new address.
type memberMovedEvent struct{ member serverRef }

func newAddressBook(e *environment, n addressUser, configs *configurations, log *raftLog) addressBook {
	return addressBook{
		env: e, node: n, configs: configs, log: log, advertised: e.trans.DecodePeer(e.header.Addr),
		searches: map[serverRef]bool{}, found: map[ServerID]location{}, unacknowledged: map[ServerID]moveRecord{},
	}
}

// begin schedules the first announcement of this server's address to the other members. The
// announcement is delayed so that a leader has time to contact this server first.
func (w *addressBook) begin() { w.askAt = w.env.now.Add(w.contactTimeout()) }

// contactTimeout returns how long a server waits for contact from a leader before it announces its
// address. It is at least the leader's longest heartbeat backoff (maxHeartbeatPause).
func (w *addressBook) contactTimeout() time.Duration {
	return max(w.env.conf().HeartbeatTimeout/2, time.Millisecond)
}

// checkDue repeats the announcement of this server's address, if that is due.
func (w *addressBook) checkDue() {
	if !w.askAt.IsZero() && !w.env.now.Before(w.askAt) {
		w.ask()
	}
}

// ask announces this server's address if the address has changed and no leader is in contact. A
// non-voter tells only a few of the other non-voters, as described at ownRemoval.
func (w *addressBook) ask() {
	w.askAt = time.Time{}
	c := w.node.leaderContact()
	if !w.hasMoved() || !w.env.canSearch() || c.isSelf || w.env.now.Sub(c.heard) < w.contactTimeout() {
		return
	}
	w.askAt = w.env.now.Add(w.contactTimeout())
	asked, _ := whomToAsk(w.configs.latest().config, w.env.localID)
	w.announce(asked)
}

// announce sends this server's address to the given members, in a pre-vote with LeaderLost set.
// hashicorp/raft treats that as an ordinary pre-vote.
func (w *addressBook) announce(to []Server) {
	req := w.node.preVoteRequest(w.node.leaderContact().term + 1)
	req.LeaderLost = true
	for _, s := range to {
		w.env.outbound.ask(w.locate(s), req, nil)
	}
}

// hasMoved reports whether any known configuration lists a different address for this server. Older
// configurations count too, because the latest one may not have reached the other members.
func (w *addressBook) hasMoved() bool {
	return slices.ContainsFunc(w.configs.list, func(c configEntry) bool {
		self, ok := c.config.find(w.env.localID)
		return ok && self.Address != w.advertised && !dial.IsOnlyBound(w.advertised, self.Address)
	})
}

// canSearch reports whether the transport and protocol version support identity requests. Below
// protocol version 3 a server's address is its ID, so it cannot move.
func (s *shared) canSearch() bool {
	return s.preVoter != nil && s.forwarder != nil && s.protocol >= 3
}

// checkAdvertisedAddress checks the address that a server advertises in a vote or pre-vote request,
// and starts a search if the server may have moved. last is the server's last entry, or zero if
// that is unknown. isLost is true if the server reports that no leader contacts it.
func (w *addressBook) checkAdvertisedAddress(from serverRef, last entryID, isLost bool) {
	members := w.configs.latest().config
	s, ok := members.find(from.id)
	switch {
	case !ok || from.addr == "":
	case from.addr == s.Address || dial.IsOnlyBound(from.addr, s.Address):
		if _, ok := w.found[s.ID]; ok { // the member is back at its configured address
			delete(w.found, s.ID)
			w.readdress(s)
		}
	case !isLost || !w.env.canSearch() || w.searches[from]:
	case w.locate(s).Address == from.addr:
		w.tellLeader(from)
	case len(w.searches) < maxSearchesPerMember*len(members.Servers):
		w.probe(&memberSearch{
			member: s, named: from.addr, isAhead: !w.log.last.atLeast(last), configurations: slices.Clone(w.configs.list),
		}, ForwardIdentity, s.Address)
	}
}

// probe sends the next request of a search.
func (w *addressBook) probe(q *memberSearch, kind ForwardKind, to ServerAddress) {
	q.asks, w.searches[q.server()] = kind, true
	w.env.outbound.identify(Server{q.member.Suffrage, q.member.ID, to}, w.env.withHeader(plainRequest(kind)), q)
}

// server returns the server that the search checks.
func (q *memberSearch) server() serverRef { return serverRef{q.member.ID, q.named} }

// refusal returns the error that tells operators why the server is not taken for the member.
func (q *memberSearch) refusal(reason string) error {
	return fmt.Errorf("%v but %s", phrase.Claim{ID: string(q.member.ID), Configured: string(q.member.Address), Other: string(q.named)}, reason)
}

// handleIdentified advances a search for a moved member.
func (w *addressBook) handleIdentified(e identifiedEvent) {
	q := e.search
	if q == nil {
		return
	}
	delete(w.searches, q.server())
	switch s, _ := w.configs.latest().config.find(q.member.ID); {
	case s.Address != q.member.Address:
		// The configured address has changed meanwhile, so the result is stale.
	case q.asks == ForwardIdentity && e.err == nil:
		// A server with a newer log may be the member, by a configuration that this node lacks.
		if e.named != q.named && !q.isAhead {
			w.refusals.duplicate.Failed(w.env.now, w.env.logger.Error,
				"two servers have the same ID: the one at the address in the configuration stays a member, "+
					"and the other one must be stopped",
				"server-id", s.ID, "address", s.Address, "other-address", q.named, "error", q.refusal(phrase.MemberAnswers))
		}
	case s.ID == w.env.localID:
		w.follow(s, q.named)
	case q.asks == ForwardIdentity:
		q.firstErr = e.err
		w.probe(q, ForwardHistory, q.named)
	case e.err != nil:
		if errors.Is(e.err, clusterid.ErrForeignLog) {
			w.foreignServer = q.server()
		}
		w.refusals.unknown.Failed(w.env.now, w.env.logger.Error,
			"nobody answers at a member's address, and the server that names its ID at another one is not taken for it; "+
				"if it is the right one AddVoter gives it the address, and if it has lost its log call DemoteVoter before",
			"server-id", s.ID, "address", q.named, "address-in-configuration", s.Address, "error", e.err, "error-in-configuration", q.firstErr,
			"hint", "the member's configured address is unreachable or leads to another server, and the server that claims the member's ID "+
				"at the new address has not shown this cluster's log; if that server is the member, call AddVoter with the new address")
	default:
		w.judgeClaimant(s, q)
	}
}

// judgeClaimant takes a server that has this cluster's log for the member s, unless it may be a
// machine that s has replaced.
func (w *addressBook) judgeClaimant(s Server, q *memberSearch) {
	seat := w.seatOf(s, q.named)
	missed := seat.missedBy(q.claimant)
	if q.asks == ForwardHistory && (missed > 0 || !slices.ContainsFunc(seat.listings, q.claimant.has)) {
		w.probe(q, ForwardStatus, q.named)
		return
	}
	if missed == 0 {
		w.follow(s, q.named)
		return
	}
	w.refusals.replaced.Failed(w.env.now, w.env.logger.Error, "a server with a member's ID is not taken for the member, because it may have been replaced",
		"server-id", s.ID, "address", q.named, "address-in-configuration", s.Address,
		"error", q.refusal(fmt.Sprintf("%s %d", phrase.MissedConfiguration, missed)), "hint", adviseClaim(s, q.named, w.env.conf().Group))
	w.tellLeader(q.server()) // only the leader knows whether the member has missed a record of its own move
}

// adviseClaim tells operators what to do about a server at another address that may or may not be
// the member s. group is the name of this node's group, if it has one.
func adviseClaim(s Server, other ServerAddress, group string) string {
	stop := "stop"
	if group != "" { // the old machine may still be a member of other groups
		stop = "shut this group's node down on"
	}
	remedy := "call AddVoter with that address, or run the commands that raftctl status gives" // it quotes them for the shell
	if dial.BypassesName(s.Address, other) {
		remedy = "let its host name lead there"
	} else if s.Suffrage == Nonvoter {
		remedy = "call AddNonvoter with that address"
	}
	return phrase.Claim{ID: string(s.ID), Other: string(other)}.Caution() +
		fmt.Sprintf("If %[1]s was replaced, %[4]s the old machine at %[2]s. Only if %[1]s has moved from %[3]s to %[2]s, %[5]s",
			s.ID, other, s.Address, stop, remedy)
}

// follow contacts the member s at a new address from now on.
func (w *addressBook) follow(s Server, address ServerAddress) {
	w.env.logger.Info("a member is reached at another address", "server-id", s.ID, "address", address, "address-in-configuration", s.Address)
	w.found[s.ID] = location{s.Address, address, w.env.now}
	if w.foreignServer.id == s.ID {
		w.foreignServer = serverRef{}
	}
	w.readdress(s)
	w.tellLeader(serverRef{s.ID, address})
}

// reconfigure forgets what the configuration next makes void, before that takes effect. skips is
// true if next comes with a snapshot, which may hide other changes.
//
// A location ends when the member's configured address changes. A follower does not see who is at a
// location by now, so it also forgets one after any change that may have brought another machine
// to the same address. A member that is still there announces itself again when it has no leader.
func (w *addressBook) reconfigure(next Configuration, skips bool) {
	now, c := w.configs.latest().config, w.node.leaderContact()
	maps.DeleteFunc(w.found, func(id ServerID, l location) bool {
		was, _ := now.find(id)
		is, _ := next.find(id)
		// AddVoter leaves the list as it is for a new machine that has taken over a host name.
		mayHaveLostItsName := dial.BypassesName(l.configured, l.address) && slices.Equal(now.Servers, next.Servers)
		isInDoubt := skips || is.Suffrage != was.Suffrage || mayHaveLostItsName
		isInUse := c.isSelf || c.leader == serverRef{id, l.address}
		if was.Address != l.configured || is.Address != l.configured {
			return true
		}
		return isInDoubt && !isInUse
	})
	maps.DeleteFunc(w.unacknowledged, func(id ServerID, r moveRecord) bool { return next.addressOf(id) != r.address })
	if slices.ContainsFunc(now.Servers, func(s Server) bool { return next.addressOf(s.ID) != s.Address }) {
		w.refusals = refusedClaims{} // their advice may be to stop what is now the member
	}
}

// locate returns the member s with the address at which this node currently reaches it.
func (w *addressBook) locate(s Server) Server {
	if l, ok := w.found[s.ID]; ok && l.configured == s.Address {
		s.Address = l.address
	}
	return s
}

// locateMember returns a member with the address at which this server reaches it as the leader. On
// any other server that is the configured address. Any goroutine may use it.
func (s *shared) locateMember(member Server) Server {
	_, peers := s.view()
	if i := slices.IndexFunc(peers, func(p peerStatus) bool { return p.id == member.ID }); i >= 0 {
		member.Address = peers[i].address
	}
	return member
}

// locateLeader returns the leader with the address at which to call it. Any goroutine may use it.
func (s *shared) locateLeader(leader serverRef) Server {
	return Server{ID: leader.id, Address: s.leaderAddresses(leader)[0]}
}

// leaderAddresses returns the addresses at which the leader may be, the likelier one first. That is
// the advertised address, because the leader may have moved, unless testLink has last reached the
// leader at the configured one, as behind NAT.
func (s *shared) leaderAddresses(leader serverRef) []ServerAddress {
	all := addressesOf(leader, s.status().latest.config, s.localAddr)
	if r := s.leaderRoute.Load(); r == nil || *r != (route{leader, all[0]}) {
		slices.Reverse(all)
	}
	return all
}

// route is the address at which a server has answered.
type route struct {
	server  serverRef // with the address that it advertises
	address ServerAddress
}

// lose forgets a member's new address when the member stops responding there: it may be back at its
// configured address.
func (w *addressBook) lose(p *peer) {
	l, ok := w.found[p.server.ID]
	if timeout := w.env.conf().HeartbeatTimeout; ok && w.env.now.Sub(l.since) > timeout && w.env.now.Sub(p.contact.at) > timeout {
		delete(w.found, p.server.ID)
		if s, ok := w.configs.latest().config.find(p.server.ID); ok {
			w.readdress(s)
		}
	}
}

// readdress redirects replication to a member's current address, if this node is the leader.
func (w *addressBook) readdress(s Server) { w.node.readdressPeer(w.locate(s)) }

// tellLeader sends a member's new address to the leader, if the leader accepts forwarded requests.
// The member cannot always report its own move: the leader may have moved too, or the moved member
// may be the leader itself.
func (w *addressBook) tellLeader(member serverRef) {
	c := w.node.leaderContact()
	contradictsLeader := member.id == c.leader.id && member != c.leader // the leader advertises another address
	if c.isSelf || !c.takesCalls || !w.env.canSearch() || contradictsLeader {
		return
	}
	req := w.env.withHeader(requestAbout(ForwardMoved, member.id, member.addr))
	req.Term = c.term
	w.env.outbound.identify(w.env.locateLeader(c.leader), req, nil)
}

// remindLeader tells the leader that its configured address has failed and that this follower uses
// the leader's new address. The leader has no other way to learn that its configured address is out
// of date.
func (w *addressBook) remindLeader(leader serverRef) {
	if l, ok := w.found[leader.id]; ok && l.address == leader.addr {
		if s, _ := w.configs.latest().config.find(leader.id); s.Address == l.configured && !dial.BypassesName(s.Address, l.address) {
			w.tellLeader(leader)
		}
	}
}

// handleMemberMoved makes the leader verify a report that a member has moved. If the report is
// about the leader itself, the leader trusts that others can reach it at the new address, but still
// probes the old address.
func (w *addressBook) handleMemberMoved(e memberMovedEvent) {
	if w.node.leaderContact().isSelf && (e.member.id != w.env.localID || e.member.addr == w.advertised) {
		w.checkAdvertisedAddress(e.member, entryID{}, true)
	}
}

// change returns the membership change that records a moved member's new address. A change is due
// once the member has responded to this leader at the new address. wanted is false if no change is
// due.
func (w *addressBook) change(peerOf func(ServerID) *peer) (c membershipChange, wanted bool) {
	if len(w.found) == 0 {
		return c, false
	}
	latest := w.configs.latest()
	for _, s := range latest.config.Servers {
		c := membershipChange{command: moveServer, server: s.ID, address: w.locate(s).Address, prevIndex: latest.index}
		p := peerOf(s.ID)
		// A host name is never replaced by an IP address.
		if c.address == s.Address || dial.BypassesName(s.Address, c.address) {
			continue
		}
		hasAnsweredThere := p != nil && p.contact.hasAnswered && p.contact.at.After(w.found[s.ID].since)
		if s.ID != w.env.localID && !hasAnsweredThere {
			continue
		}
		if _, err := nextConfiguration(latest.config, latest.index, c); err == nil {
			return c, true
		}
	}
	return c, false
}

// noteRecord remembers that this leader is about to append the record of a move, as the given
// entry.
func (w *addressBook) noteRecord(move membershipChange, entry entryID) {
	if move.server == w.env.localID {
		return
	}
	before := w.listingsBeforeRecord(move.server)
	if before == nil {
		before = w.listingsOf(move.server)
	}
	w.unacknowledged[move.server] = moveRecord{entry.index, entry.term, move.address, before}
}

// renewRecords carries this node's records of moves over to a new term in which it leads, unless
// another leader has appended to its log since. The caller has yet to append the term's first entry.
func (w *addressBook) renewRecords(term uint64) {
	for id, r := range w.unacknowledged {
		if r.term == w.log.last.term {
			r.term = term
			w.unacknowledged[id] = r
		}
	}
}

// hearMatch forgets the record of a member's move once the member has stored it.
func (w *addressBook) hearMatch(id ServerID, match uint64) {
	if r, ok := w.unacknowledged[id]; ok && match >= r.index {
		delete(w.unacknowledged, id)
	}
}

// coldRequestTimeout limits a request that probably needs a new connection, and may well go to a
// dead address. By default it covers a dial, a handshake and a request of 350 ms each, and yet a
// member whose old address is silent is found within two ElectionTimeouts.
func (c *Config) coldRequestTimeout() time.Duration { return min(c.ElectionTimeout, time.Hour) * 7 / 5 }

// identify sends a request about a member's identity or address on a worker goroutine, and reports
// the result to the main loop. q is nil if the request is not part of a search.
func (d dialer) identify(to Server, req *ForwardRequest, q *memberSearch) {
	timeout := d.config.Load().coldRequestTimeout()
	if req.Kind == ForwardStatus {
		timeout += attest.Patience // the server first checks its certificate
	}
	d.workers.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		resp := new(ForwardResponse)
		err := d.forwarder.Forward(ctx, to.ID, to.Address, req, resp)
		d.sendToMainLoop(d.identified(to, q, resp, err))
	})
}

// identified checks that a response comes from the expected member. At a new address it also checks
// that the member's log belongs to this cluster, which may read the LogStore, and fills in the
// search's claimant. It returns the outcome as an event for the main loop.
func (s *shared) identified(to Server, q *memberSearch, resp *ForwardResponse, err error) identifiedEvent {
	if err == nil {
		err = s.guardAnswer(to, resp)
	}
	e := identifiedEvent{asked: to.ID, search: q, err: err}
	switch {
	case err != nil:
	case string(resp.ID) != string(to.ID):
		e.err = fmt.Errorf("the address %s leads to the server %q instead of %q", to.Address, resp.ID, to.ID)
	case q == nil:
		e.without, _ = resp.index()
		e.err = resp.refusal()
	case q.asks == ForwardIdentity:
		e.named = s.trans.DecodePeer(resp.Addr)
	case q.asks == ForwardHistory:
		q.claimant, e.err = claimantOf(clusterid.ParseLandmarks(resp.History)), s.recognize(resp, q.configurations)
	default:
		e.err = q.claimant.readStatus(resp)
	}
	return e
}

// recognize returns an error unless a response shows that its sender has this cluster's log.
func (s *shared) recognize(resp *ForwardResponse, configurations []configEntry) error {
	var known []clusterid.Landmark
	for _, c := range configurations {
		known = append(known, landmarkOfConfiguration(c))
	}
	landmarks, own := clusterid.ParseLandmarks(resp.History), s.currentClusterID().Bound()
	// A recovered member only offers the ID.
	hasSameID := own != 0 && clusterid.Tag(resp.Cluster).ID() == own && !resp.Empty
	if hasSameID { // a member keeps the list with which it was bootstrapped on a new disk
		landmarks = slices.DeleteFunc(landmarks, func(m clusterid.Landmark) bool { return m.Index == 1 })
	}
	err := clusterid.Recognize(landmarks, s.readLandmark, known, s.status().last.index)
	if hasSameID && !errors.Is(err, clusterid.ErrForeignLog) {
		return nil // equal cluster IDs suffice if the logs have no entry left to compare
	}
	return err
}

// history returns a flat list of triples (index, term, checksum), which another server compares
// with its own log. The first triple describes the latest configuration and has term 0. The others
// describe a sample of the log entries.
func (s *shared) history() []uint64 {
	st := s.status()
	return clusterid.SampleLog(landmarkOfConfiguration(st.latest), st.last.index, s.readLandmark)
}

// readLandmark reads the entry at index from the LogStore, and returns its landmark (index, term
// and checksum) and its size. ok is false if the entry is missing or unreadable.
func (s *shared) readLandmark(index uint64) (m clusterid.Landmark, size int, ok bool) {
	e := new(Log)
	s.serviceCalls.Do(handoff.CallRead, func() { ok = s.logs.GetLog(index, e) == nil })
	if !ok {
		return m, 0, false
	}
	return landmarkOf(e), logSize(e), true
}

// landmarkOf returns a log entry's index, its term and the CRC-64 of its data. For the bootstrap
// entry it ignores the order of the servers, which may differ from one server to the next.
func landmarkOf(e *Log) clusterid.Landmark {
	data := e.Data
	if e.Index == 1 && e.Type == LogConfiguration {
		if c, err := decodeConfiguration(data); err == nil {
			slices.SortFunc(c.Servers, func(a, b Server) int { return cmp.Compare(a.ID, b.ID) })
			data = EncodeConfiguration(c)
		}
	}
	return clusterid.LandmarkOf(e.Index, e.Term, data)
}

// landmarkOfConfiguration returns the index and checksum of a configuration, by which two servers
// can tell that they have the same history.
func landmarkOfConfiguration(c configEntry) clusterid.Landmark {
	return clusterid.LandmarkOf(c.index, 0, EncodeConfiguration(c.config))
}

// --- Telling a member from a machine that it has replaced

// seat is what a node knows about the holders of a member's ID.
type seat struct {
	listings []listing // one for each known configuration, oldest first

	// beforeRecord holds the listings from before a move that this node has recorded as the latest
	// leader, and whose record the member has not acknowledged. It is nil if there is none.
	beforeRecord []listing

	admission entryID // the last admission of a new disk of the member; zero if none is known
	isVoter   bool

	// isPairInDoubt is true if the member and this node are the only voters of the latest
	// configuration, and that is not known to be committed.
	isPairInDoubt bool

	bypassesName bool // the member is listed by a host name, and the new address is none
}

// listing is what one configuration says about a member.
type listing struct {
	configuration clusterid.Landmark
	term          uint64        // the configuration was written in this term, or in an earlier one
	address       ServerAddress // "" if the configuration omits the member
}

// claimant is what a server with a member's ID has told about its log.
type claimant struct {
	configuration clusterid.Landmark // its latest one
	last          entryID            // its last entry; the term is 0 if it is unknown

	// These fields come from the server's status.
	commit  uint64
	address ServerAddress // where its configuration lists it; "" if nowhere
}

// missedBy decides the third part of R33. It returns the index of a configuration that c has
// missed, and that may have given the ID to another machine. It returns 0 if c may be taken for the
// member.
func (s seat) missedBy(c claimant) uint64 {
	if !c.has(listing{configuration: clusterid.Landmark{Index: s.admission.index}, term: s.admission.term}) {
		return s.admission.index
	}
	listings := s.listings
	latest := listings[len(listings)-1]
	switch {
	case s.beforeRecord != nil:
		// This node has changed the address itself, and no operator has since. A pod may well
		// restart again before it has stored that.
		listings = s.beforeRecord
	case s.isPairInDoubt && len(listings) > 1:
		// Every majority of two includes this node, so the two machines can't form separate ones.
		// And a refusal would leave no leader on which to correct the address.
		listings = listings[:len(listings)-1]
	}
	held := len(listings)
	for held > 0 && !c.has(listings[held-1]) {
		held--
	}
	missed := listings[held:]

	// Find out where c was listed when it fell behind.
	address := c.address
	if held > 0 {
		address = listings[held-1].address // c's own latest configuration may never have committed
	}
	if address == "" && !c.has(latest) {
		// A leader sends a removed server the log up to its removal, and no further.
		isListed := func(l listing) bool { return l.address != "" }
		mayEndWithRemoval := c.last.index == c.configuration.Index && c.last.index > 1
		if slices.ContainsFunc(listings[:held], isListed) || mayEndWithRemoval {
			return latest.configuration.Index
		}
		// A new server may move before its copy of the log has reached its addition. Without a vote
		// it is part of no majority, and the leader records the move before it promotes the server.
		if added := slices.IndexFunc(missed, isListed); added >= 0 && !s.isVoter {
			missed, address = missed[added:], missed[added].address
		}
	}
	for _, l := range missed {
		// Any change may have come with a new machine behind a host name.
		if l.address == "" || l.address != address || s.bypassesName {
			return l.configuration.Index
		}
	}
	return 0
}

// has reports whether the server's log has got as far as a configuration. The indexes alone don't
// show that, because the log may end with entries that a later leader or a recovery has dropped.
func (c claimant) has(l listing) bool {
	entry := entryID{l.configuration.Index, l.term}
	hasCommitted := c.commit >= entry.index && !hasJumped(c.last, entry.term)
	return c.configuration == l.configuration || c.last.atLeast(entry) || hasCommitted
}

// claimantOf describes a server by the sample of its log.
func claimantOf(sample []clusterid.Landmark) (c claimant) {
	if len(sample) > 0 {
		c.configuration = sample[0]
	}
	if len(sample) > 1 {
		c.last = entryID{sample[1].Index, sample[1].Term}
	}
	return c
}

// readStatus adds the server's answer to ForwardStatus.
func (c *claimant) readStatus(resp *ForwardResponse) error {
	var status Status
	if err := json.Unmarshal(resp.result(), &status); err != nil {
		return fmt.Errorf("failed to decode the server's status: %w", err)
	}
	// No leader replaces the first entry. An admitted server has missed nothing up to its admission,
	// even while it is still copying the log.
	admission, _ := resp.index()
	c.commit = max(status.CommitIndex, 1, admission)
	if status.SnapshotIndex > c.last.index {
		c.last = entryID{status.SnapshotIndex, resp.snapshotTerm()}
	}
	if i := slices.IndexFunc(status.Members, func(m Member) bool { return m.ID == status.ID }); i >= 0 {
		c.address = status.Members[i].Address
	}
	return nil
}

// seatOf collects what decides whether a server at the address named is the member s.
func (w *addressBook) seatOf(s Server, named ServerAddress) seat {
	latest := w.configs.latest()
	isPair := len(latest.config.voters()) == 2 && s.Suffrage == Voter && latest.config.isVoter(w.env.localID)
	return seat{
		listings: w.listingsOf(s.ID), beforeRecord: w.listingsBeforeRecord(s.ID), admission: w.node.lastAdmission(s.ID), isVoter: s.Suffrage == Voter,
		isPairInDoubt: isPair && latest.index > w.env.status().commit, bypassesName: dial.BypassesName(s.Address, named),
	}
}

// listingsOf returns what each known configuration says about a member.
func (w *addressBook) listingsOf(id ServerID) (listings []listing) {
	for _, c := range w.configs.list {
		if c.index == 0 {
			continue
		}
		// A snapshot does not have the term of its configuration. After a recovery, that
		// configuration is even newer than the snapshot's last entry, but not than the next one.
		term, ok := w.log.term(max(c.index, w.log.lastCompacted.index+1))
		if !ok {
			term = w.node.leaderContact().term
		}
		listings = append(listings, listing{landmarkOfConfiguration(c), term, c.config.addressOf(id)})
	}
	return listings
}

// listingsBeforeRecord returns the value for seat.beforeRecord. Once the log has an entry of
// another leader, the member may have acknowledged the record to that one.
func (w *addressBook) listingsBeforeRecord(id ServerID) []listing {
	if r := w.unacknowledged[id]; r.term == w.log.last.term {
		return r.before
	}
	return nil
}

// admissionsBy returns the admissions of an entry that changes the configuration from old to next.
// Only an admission makes a voter Staging.
func admissionsBy(entry entryID, old, next Configuration) (a admissions) {
	for _, s := range next.Servers {
		if s.Suffrage == Staging && old.isVoter(s.ID) {
			a = a.with(s.ID, entry)
		}
	}
	return a
}

// recordAdmissions stores further admissions, and forgets those of servers that are no members.
func (g *historyGuard) recordAdmissions(more admissions, members Configuration) {
	m := g.persistent
	m.admissions = (m.admissions + more).lastOf(members)
	g.setPersistent(m)
}

func (n *node) lastAdmission(id ServerID) entryID {
	return n.historyGuard.persistent.admissions.last()[id]
}
