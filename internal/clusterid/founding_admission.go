package clusterid

import (
	"fmt"
	"hash/fnv"
	"slices"
)

// This file decides whether a server without a log founds a cluster, joins one or waits. Its
// functions are pure. The rule that they follow, R31, is in with_founding.go of package
// raft.

// Admission is the persistent record of whether a server started with JoinCluster may take part in
// the cluster. It is immutable: each change creates a new value. A server started without
// JoinCluster has a nil Admission, and may always take part.
type Admission struct {
	Number  uint64   // a random number that identifies this server's disk
	Servers []string // the sorted addresses passed to JoinCluster

	// Founders holds the random numbers that identify the disks of the cluster's founders, if
	// known.
	Founders []uint64

	Since uint64 // the index of the configuration that admitted this server; 0 if none has

	// Term is the term in which this server was admitted; 0 if it is not known.
	Term uint64 `json:",omitempty"`

	// AsNonvoter says that this server had JoinAsNonvoter when it was admitted.
	AsNonvoter bool `json:",omitempty"`

	// Cluster is the cluster ID that the server learned when it was admitted, if any. It is stored
	// under its own key (R38).
	Cluster ID `json:"-"`
}

// isFounder reports whether this server is one of the cluster's original members and has not lost
// its disk since.
func (a *Admission) isFounder() bool { return slices.Contains(a.Founders, a.Number) }

// IsAdmitted reports whether a cluster was founded with this server, or a leader has admitted it.
// It is false for a server that was started without JoinCluster.
func (a *Admission) IsAdmitted() bool { return a != nil && (a.isFounder() || a.Since > 0) }

// MayVote reports whether the server may vote and campaign. caughtUp is the index through which the
// server is known to have the cluster's log. A server that is not a founder must wait until its log
// includes the configuration that admitted it. By then the log has every committed entry that the
// server may have acknowledged before losing an earlier disk.
func (a *Admission) MayVote(caughtUp uint64) bool {
	return a == nil || a.isFounder() || a.Since > 0 && caughtUp >= a.Since
}

// Numbers returns the values that this server reports to others that want to found a cluster: the
// random number of its disk, the hash of its address list, and the founders' disk numbers.
func (a *Admission) Numbers() []uint64 {
	if a == nil {
		return nil
	}
	return append([]uint64{a.Number, listSum(a.Servers)}, a.Founders...)
}

func listSum(servers []string) uint64 {
	h := fnv.New64a()
	for _, addr := range servers {
		fmt.Fprintf(h, "%q", addr)
	}
	return h.Sum64()
}
