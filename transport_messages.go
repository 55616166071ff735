package raft

import (
	"time"

	"github.com/hashicorp/raft/internal/protocol/clusterid"
)

// This file defines the messages between servers. Field names and types are part of the wire
// format; see docs/internals/formats.md.

// RPCHeader identifies the sender of a message and its protocol version. Every request and response
// has one.
type RPCHeader struct {
	// ProtocolVersion is the version that the sender speaks.
	ProtocolVersion ProtocolVersion

	// ID is the sender's ServerID; absent from servers before v1.3.7.
	ID []byte

	// Addr is the sender's address, encoded by Transport.EncodePeer. Servers before v1.3.7 do not
	// send it.
	Addr []byte
}

// WithRPCHeader gives access to the header that identifies a message's sender. Every request and
// response implements it.
type WithRPCHeader interface {
	GetRPCHeader() RPCHeader
}

// Capabilities is a bit set of the extensions to hashicorp/raft's protocol that a server supports,
// and of conditions that make the server a poor leader. It is valid for one replication session
// only, because the server may restart with another version.
type Capabilities uint64

const (
	// ChecksCommit means that the follower commits only entries that it has matched against the
	// leader's log, whatever commit index a request carries.
	ChecksCommit Capabilities = 1 << iota

	// CallsBack means that the follower, while it waits for promotion to voter, periodically sends
	// the leader a pre-vote request to show that it can reach the leader.
	CallsBack

	// TakesForwards means that the leader accepts calls forwarded by other servers. The leader sets
	// it in heartbeats.
	TakesForwards

	// CountsArrived means that the follower can report how many bytes of an interrupted snapshot it
	// has received, so that the leader can resume from there.
	CountsArrived

	// AvoidsLeadership means that the follower has Config.AvoidLeadership set. The follower sets it
	// in heartbeat responses.
	AvoidsLeadership

	// DiskStalls means that the follower's disk writes are very slow, or that one stalled in the
	// last minute. The follower sets it in heartbeat responses.
	DiskStalls

	// DiskLow means that the follower's disk may lack space for the next snapshot. DiskFull means
	// that the disk has no space left for the log. The follower sets both in heartbeat responses.
	DiskLow
	DiskFull

	// WatchesDisk means that a follower measures its free disk space. Without this flag, the
	// absence of DiskLow does not show that the follower has enough space.
	WatchesDisk

	// Replays, in a heartbeat response, means that entries wait long for the follower's FSM.
	Replays

	// HasPriority, in a heartbeat, means that the leader has a Config.LeaderPriority. In a
	// heartbeat response it means that the upper 32 bits of Capabilities hold the follower's
	// priority.
	HasPriority

	// YieldsLeadership, in a heartbeat, announces a leadership transfer that is automatic or comes
	// from YieldLeadership.
	YieldsLeadership

	// StateDiverged means that the follower's state was found to differ from the majority's.
	// StateUnjudged means that the state needs a new comparison. The follower sets both in
	// heartbeat responses. See [ComparableFSM].
	StateDiverged
	StateUnjudged

	// Restores, in a heartbeat response, means that the follower has all bytes of a snapshot and is
	// restoring it. The leader keeps the entries after that snapshot, and sends no other one
	// meanwhile.
	Restores

	// AsksConfiguration, in a request that is no heartbeat, asks the follower to fill in
	// AppendEntriesResponse.Configuration.
	AsksConfiguration

	// IsBlank, in a request, means that the leader has neither a command nor a snapshot with data.
	// The leader sets it only after a recovery.
	IsBlank

	ownCapabilities      = ChecksCommit
	drawbackCapabilities = AvoidsLeadership | DiskStalls | DiskLow | DiskFull
)

// priorityShift is the position of a priority within Capabilities.
const priorityShift = 32

// priorityCapabilities returns the Capabilities that announce a Config.LeaderPriority.
func priorityCapabilities(priority int) Capabilities {
	return HasPriority | Capabilities(uint32(priority))<<priorityShift
}

func (c Capabilities) priority() int { return int(int32(c >> priorityShift)) }

// xorCluster mixes a cluster ID into the flags of a batched heartbeat, or takes it out again.
func (c Capabilities) xorCluster(t clusterid.Tag) Capabilities { return c ^ Capabilities(t) }

// AppendEntriesRequest is the message by which a leader sends log entries to a follower. Without
// entries, a previous entry and a commit index, it is a heartbeat.
type AppendEntriesRequest struct {
	RPCHeader

	Term   uint64
	Leader []byte // the leader's encoded address, for older servers that ignore RPCHeader.Addr

	PrevLogEntry uint64
	PrevLogTerm  uint64

	Entries []*Log

	LeaderCommitIndex uint64

	// Lease, in a heartbeat, asks the follower to promise not to vote or campaign for a time; see
	// Config.LeaseReads. It is left out of the message if false.
	Lease bool `codec:",omitempty"`

	// Capabilities are the extensions that the leader supports. They are sent in the first request
	// of a session and in heartbeats, and left out of the message if 0.
	Capabilities Capabilities `codec:",omitempty"`

	// Cluster holds the sender's cluster ID, and whether that ID is final; see
	// docs/internals/formats.md. A transport passes it on unchanged, or drops it. It is left out of
	// the message if 0.
	Cluster uint64 `codec:",omitempty"`

	// RequiredVersion is the lowest Config.Version that the receiver may have; see
	// [Raft.RequireVersion]. The receiver must store this value before it stores the entries.
	// ProposedVersion, in a heartbeat, is a version that the leader is about to require. Both are
	// left out of the message if 0.
	RequiredVersion uint64 `codec:",omitempty"`
	ProposedVersion uint64 `codec:",omitempty"`

	// Recall names the members that were added after a recovery, and may still have the former
	// cluster ID; see docs/internals/formats.md. A transport passes it on unchanged, or drops it.
	// It is left out of the message if empty.
	Recall []byte `codec:",omitempty"`
}

func (r *AppendEntriesRequest) GetRPCHeader() RPCHeader { return r.RPCHeader }

// AppendEntriesResponse tells the leader whether a follower has accepted its entries or heartbeat.
type AppendEntriesResponse struct {
	RPCHeader

	Term uint64

	// LastLog is the last index of the receiver's log or snapshot.
	LastLog uint64

	Success bool

	// NoRetryBackoff, in a rejection, tells the leader to retry at once with an earlier entry. In a
	// heartbeat response it asks the leader for a snapshot.
	NoRetryBackoff bool

	// Lease is how long the follower promises neither to vote nor to campaign, counted from when it
	// received the request; see Config.LeaseReads. It is left out of the message if 0.
	Lease time.Duration `codec:",omitempty"`

	// Capabilities are the follower's capabilities. They are sent only if the request carried the
	// leader's, and left out of the message if 0.
	Capabilities Capabilities `codec:",omitempty"`

	// Cluster is the sender's cluster ID, as in [AppendEntriesRequest].
	Cluster uint64 `codec:",omitempty"`

	// Version is the follower's Config.Version. It is left out of the message if 0.
	Version uint64 `codec:",omitempty"`

	// Configuration is the follower's membership as of the request's last entry, encoded by
	// EncodeConfiguration. It answers [AsksConfiguration], and is left out of the message if empty.
	Configuration []byte `codec:",omitempty"`
}

func (r *AppendEntriesResponse) GetRPCHeader() RPCHeader { return r.RPCHeader }

// RequestVoteRequest is a candidate's request for a server's vote in an election.
type RequestVoteRequest struct {
	RPCHeader

	Term uint64

	// Candidate is the candidate's encoded address, for older servers that ignore RPCHeader.Addr.
	Candidate []byte

	LastLogIndex uint64
	LastLogTerm  uint64

	// LeadershipTransfer tells the receiver to vote even though it has a leader, because that
	// leader asked the candidate to campaign.
	LeadershipTransfer bool

	// Cluster is the sender's cluster ID, as in [AppendEntriesRequest].
	Cluster uint64 `codec:",omitempty"`

	// Blank means of the candidate what [IsBlank] means of a leader.
	Blank bool `codec:",omitempty"`
}

func (r *RequestVoteRequest) GetRPCHeader() RPCHeader { return r.RPCHeader }

// RequestVoteResponse tells a candidate whether a server has voted for it.
type RequestVoteResponse struct {
	RPCHeader

	Term uint64

	// Peers is the encoded list of the cluster's voters, sent to candidates of protocol versions
	// below 2; otherwise nil.
	Peers []byte

	Granted bool

	// Cluster is the sender's cluster ID, as in [AppendEntriesRequest].
	Cluster uint64 `codec:",omitempty"`
}

func (r *RequestVoteResponse) GetRPCHeader() RPCHeader { return r.RPCHeader }

// RequestPreVoteRequest asks a server whether it would vote for the sender in Term (§9.6 of the
// dissertation). The request changes neither the receiver's term nor its vote.
type RequestPreVoteRequest struct {
	RPCHeader

	Term uint64

	LastLogIndex uint64
	LastLogTerm  uint64

	// LeaderLost means that the sender has lost all connections from its leader, and asks whether
	// the receiver is still the leader. hashicorp/raft does not have this field.
	LeaderLost bool `codec:",omitempty"`

	// Cluster is the sender's cluster ID, as in [AppendEntriesRequest].
	Cluster uint64 `codec:",omitempty"`

	// Blank means of the candidate what [IsBlank] means of a leader.
	Blank bool `codec:",omitempty"`
}

func (r *RequestPreVoteRequest) GetRPCHeader() RPCHeader { return r.RPCHeader }

// RequestPreVoteResponse tells a prospective candidate whether a server would vote for it.
type RequestPreVoteResponse struct {
	RPCHeader

	Term    uint64
	Granted bool

	// NotLeading, in response to LeaderLost, means that the responding server is not the leader.
	// hashicorp/raft does not have this field.
	NotLeading bool `codec:",omitempty"`

	// Cluster is the sender's cluster ID, as in [AppendEntriesRequest].
	Cluster uint64 `codec:",omitempty"`

	// KeepsCluster, in response to a request without Cluster, means that the responding server
	// would not give its cluster ID up if the asking server added it. hashicorp/raft does not have
	// this field.
	KeepsCluster bool `codec:",omitempty"`
}

func (r *RequestPreVoteResponse) GetRPCHeader() RPCHeader { return r.RPCHeader }

// InstallSnapshotRequest is the message by which a leader sends a follower a snapshot. The
// snapshot's data follows it.
type InstallSnapshotRequest struct {
	RPCHeader
	SnapshotVersion SnapshotVersion

	Term   uint64
	Leader []byte // the leader's encoded address, for older servers that ignore RPCHeader.Addr

	// LastLogIndex and LastLogTerm name the last entry that the snapshot
	// includes.
	LastLogIndex uint64
	LastLogTerm  uint64

	Peers []byte // the voters' encoded addresses, for snapshots of version 0

	Configuration      []byte // the membership as of the snapshot, encoded by EncodeConfiguration
	ConfigurationIndex uint64

	Size int64

	// Delivery is a random number that identifies this snapshot transfer, set if the leader can
	// resume the transfer after a broken connection. It is left out of the message if 0.
	Delivery uint64 `codec:",omitempty"`

	// Offset is how many of the Size bytes the follower has received in earlier requests of this
	// Delivery; only the remaining bytes follow. It is left out of the message if 0.
	Offset int64 `codec:",omitempty"`

	// Cluster is the sender's cluster ID, as in [AppendEntriesRequest].
	Cluster uint64 `codec:",omitempty"`

	// RequiredVersion is the version that the receiver must have, as in [AppendEntriesRequest].
	RequiredVersion uint64 `codec:",omitempty"`
}

// left returns how many bytes of snapshot data follow the request.
func (r *InstallSnapshotRequest) left() int64 { return r.Size - r.Offset }

func (r *InstallSnapshotRequest) GetRPCHeader() RPCHeader { return r.RPCHeader }

// InstallSnapshotResponse tells the leader whether a follower has installed its snapshot.
type InstallSnapshotResponse struct {
	RPCHeader

	Term    uint64
	Success bool

	// Cluster is the sender's cluster ID, as in [AppendEntriesRequest].
	Cluster uint64 `codec:",omitempty"`
}

func (r *InstallSnapshotResponse) GetRPCHeader() RPCHeader { return r.RPCHeader }

// TimeoutNowRequest asks the receiver to start an election at once.
type TimeoutNowRequest struct {
	RPCHeader
}

func (r *TimeoutNowRequest) GetRPCHeader() RPCHeader { return r.RPCHeader }

// TimeoutNowResponse acknowledges a leader's request to start an election at once.
type TimeoutNowResponse struct {
	RPCHeader
}

func (r *TimeoutNowResponse) GetRPCHeader() RPCHeader { return r.RPCHeader }

// isHeartbeat reports whether a request has the field values by which transports recognize a
// heartbeat. The leader must never send these values in a request that is not a heartbeat.
func isHeartbeat(r *AppendEntriesRequest) bool {
	return r.Term != 0 && (r.Addr != nil || r.Leader != nil) &&
		r.PrevLogEntry == 0 && r.PrevLogTerm == 0 && len(r.Entries) == 0 && r.LeaderCommitIndex == 0
}
