// Package health lists the conditions that a server can be in, and the abilities that each takes
// away. Every decision that counts or ranks servers asks for an ability: those of the leader, of
// elections, of the readiness check and of raftctl.
//
// A server finds its own conditions, and the leader finds those of its peers (with_health.go
// in package raft). Both are reported in raft.Status.
package health

import (
	"iter"
	"math/bits"
	"strings"
	"time"
)

// Abilities is a set of things that a healthy server can do.
type Abilities uint8

const (
	Acknowledge Abilities = 1 << iota // to store the leader's entries, however slowly
	KeepUp                            // to store them in time for a client that waits
	Vote                              // to help elect a leader
	Serve                             // to answer its own clients in time
	Lead                              // to lead well
	Return                            // to come back after a restart

	// takePart is what a server loses if it takes no entries.
	takePart = Acknowledge | KeepUp | Serve | Lead
)

// Conditions is a set of conditions. The zero value describes a healthy server.
type Conditions uint64

// The conditions are declared from the mildest to the worst. That order ranks the servers that
// could lead, and chooses the condition by which a report describes a server.
const (
	AvoidsLeadership Conditions = 1 << iota
	DiskStalled
	Uncompared
	CertificateExpires
	Misconfigured
	LimitedStore
	Stranger
	ShedsConnections
	DiskDamaged
	SlowNetwork
	DiskSlow
	DiskLow
	StatesDiffer
	SnapshotsFail
	FileDamaged
	NoLeader
	CertificateRefused
	Staging
	CannotForward
	VotersDiffer
	FSMLags
	Replaying
	DiskFull
	CatchingUp
	SnapshotLoop
	Diverged
	FSMHangs
	NoMajority
	LostLog
	LogUnreadable
	NoState
	NoEntries
	SnapshotTooLarge
	TooOld
	DiskHangs
	DiskFails
	Disputing
	Removed
	Down
	OtherCluster
	end
)

const (
	// All is the set of all conditions.
	All = end - 1

	// Preferences only rank the servers that could lead. They are no problems, and are not
	// reported.
	Preferences = AvoidsLeadership | DiskStalled

	// Notices are reported, but need no action at once. A server that has no others is well.
	Notices = Uncompared | CertificateExpires | Misconfigured | LimitedStore | Stranger | ShedsConnections | DiskDamaged

	// OfFSM are the conditions in which committed entries wait for the state machine.
	OfFSM = FSMLags | Replaying | FSMHangs

	// CutOff are the conditions by which a server knows that its state can't follow the leader's log.
	CutOff = NoLeader | CannotForward | FSMHangs | LogUnreadable | NoState | SnapshotTooLarge | TooOld | DiskHangs | DiskFails | Disputing

	// StateInDoubt are the conditions in which the state in memory must not stand in for a lost
	// snapshot.
	StateInDoubt = Disputing | Diverged | StatesDiffer | NoState | FSMHangs

	// Observed are the conditions that a server may be unaware of, and that its leader can see.
	Observed = OtherCluster | Down | TooOld | SnapshotTooLarge | NoEntries | LostLog | CatchingUp | SnapshotLoop |
		CannotForward | CertificateRefused | VotersDiffer
)

// list has the name of each condition, and the abilities that the condition takes away. The names
// appear in raft.Status and in metrics, and must not change.
var list = map[Conditions]struct {
	name  string
	takes Abilities
}{
	AvoidsLeadership:   {"avoids_leadership", Lead},
	DiskStalled:        {"disk_stalled", Lead},
	Uncompared:         {"not_compared", 0},
	CertificateExpires: {"certificate_expires", 0},
	Misconfigured:      {"misconfigured", 0},
	LimitedStore:       {"limited_store", 0},
	Stranger:           {"stranger", 0},
	ShedsConnections:   {"sheds_connections", 0},
	DiskDamaged:        {"disk_damaged", 0},
	SlowNetwork:        {"slow_network", 0},
	DiskSlow:           {"disk_slow", 0},
	DiskLow:            {"disk_low", Lead},
	StatesDiffer:       {"states_differ", 0},
	SnapshotsFail:      {"snapshots_fail", 0},
	FileDamaged:        {"file_damaged", Return},
	NoLeader:           {"no_leader", Serve},
	CertificateRefused: {"certificate_refused", Return},
	Staging:            {"staging", Vote | Serve},
	CannotForward:      {"cannot_forward", Serve},
	VotersDiffer:       {"voters_differ", Lead},
	FSMLags:            {"fsm_lags", Serve | Lead},
	Replaying:          {"replaying", Serve | Lead},
	DiskFull:           {"disk_full", KeepUp | Lead},
	CatchingUp:         {"catching_up", KeepUp | Serve | Lead},
	SnapshotLoop:       {"snapshot_loop", KeepUp | Serve | Lead},
	Diverged:           {"diverged", Serve | Lead},
	FSMHangs:           {"fsm_hangs", Serve | Lead},
	NoMajority:         {"no_majority", Serve},
	LostLog:            {"lost_log", KeepUp | Vote | Serve | Lead},
	LogUnreadable:      {"log_unreadable", Serve | Lead | Return},
	NoState:            {"no_state", Serve | Lead},
	NoEntries:          {"no_entries", takePart},
	SnapshotTooLarge:   {"snapshot_too_large", takePart},
	TooOld:             {"too_old", takePart},
	DiskHangs:          {"disk_hangs", takePart | Vote},
	DiskFails:          {"disk_fails", takePart | Vote},
	Disputing:          {"disputing", takePart},
	Removed:            {"removed", takePart | Vote},
	Down:               {"down", takePart | Vote},
	OtherCluster:       {"other_cluster", takePart | Vote},
}

// takers has, for each set of abilities, the conditions that take away at least one of them.
var takers = func() (takers [2 * Return]Conditions) {
	for a := range takers {
		for c, row := range list {
			if row.takes&Abilities(a) != 0 {
				takers[a] |= c
			}
		}
	}
	return takers
}()

// SlowWrite is the usual duration of a write above which a disk is slow. Tests on real disks raise
// it.
var SlowWrite = 100 * time.Millisecond

// IsSlownessOutdated reports whether a disk's usual time for a write is slow, but was measured too
// long ago to be reported. idle is the time since the last write ended.
func IsSlownessOutdated(usual, idle time.Duration) bool {
	return usual > SlowWrite && idle >= 5*time.Minute
}

// If returns c if holds is true, and otherwise no condition.
func If(holds bool, c Conditions) Conditions {
	if holds {
		return c
	}
	return 0
}

// Named returns the condition with the given name, or 0 if this release knows none.
func Named(name string) Conditions {
	for c, row := range list {
		if row.name == name {
			return c
		}
	}
	return 0
}

// Allow reports whether a server in these conditions has all of the given abilities.
func (c Conditions) Allow(a Abilities) bool { return c&takers[a] == 0 }

// Against returns those of the conditions that take away one of the given abilities. Of two such
// sets, the greater number is the worse.
func (c Conditions) Against(a Abilities) Conditions { return c & takers[a] }

// Has reports whether the set includes any of the given conditions.
func (c Conditions) Has(some Conditions) bool { return c&some != 0 }

// Worst returns the worst condition of the set, or 0 if the set is empty.
func (c Conditions) Worst() Conditions { return Conditions(1) << bits.Len64(uint64(c)) >> 1 }

// Each yields the conditions of the set, the worst first.
func (c Conditions) Each() iter.Seq[Conditions] {
	return func(yield func(Conditions) bool) {
		for rest := c; rest != 0 && yield(rest.Worst()); {
			rest &^= rest.Worst()
		}
	}
}

// String returns the names of the conditions, the worst first.
func (c Conditions) String() string {
	var names []string
	for one := range c.Each() {
		names = append(names, list[one].name)
	}
	return strings.Join(names, ", ")
}

// LostLogFile begins the error of FileDamaged if a file of the log was deleted, moved or replaced.
// raftctl chooses its advice by this text, also for the previous release.
const LostLogFile = "the log has lost a file"

// LostSnapshot likewise begins the error of FileDamaged if the snapshot that the log continues is
// missing or damaged.
const LostSnapshot = "the newest snapshot is missing or damaged"
