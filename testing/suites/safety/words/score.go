package words

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// A Score is the result of playing a history once.
type Score struct {
	Broken        map[Symptom]string // the broken promises, each with its first evidence
	Costs         map[Symptom]float64
	Circumstances map[Circumstance]bool

	// CrashedAt has the time of each crash that fell among the steps and their faults, in seconds
	// since the first step. Libraries make their calls at different times.
	CrashedAt []float64

	// Overlaps says, for each step, how many of its servers were the leader, and how many each earlier
	// step had affected. A role may mean another server if a library elects faster.
	Overlaps []int
}

// A Symptom names a broken promise or a cost.
type Symptom string

// These promises hold at all times.
const (
	LostWrite      Symptom = "lost-write"             // the state lacks an acknowledged command
	Erased         Symptom = "erased"                 // the last copy that a lost majority has left is overwritten
	ShutOut        Symptom = "shut-out"               // servers without data do not take a recovered survivor's state
	StaleRead      Symptom = "stale-read"             // a read misses an acknowledged command
	TwoLeaders     Symptom = "two-leaders"            // two servers have led one term
	LeadsAlone     Symptom = "leads-alone"            // a member that has followed the cluster leads by its list of one
	Diverged       Symptom = "diverged"               // a command was applied to different states
	AppliedRefused Symptom = "applied-though-refused" // an error has wrongly promised no effect
	Hangs          Symptom = "hangs"                  // a call never ends
	Dies           Symptom = "dies"                   // the process panics, spins or deadlocks
	ChangesLeader  Symptom = "changes-leader"         // see the trait "steady"
)

// These promises hold two minutes after the faults have ended.
const (
	NoStart      Symptom = "no-start"
	NoWrites     Symptom = "no-writes"
	LeftBehind   Symptom = "left-behind"
	VotersDiffer Symptom = "voters-differ"
	Unready      Symptom = "unready" // a member fails the readiness check of raftadmin
)

// These are the costs of a history's steps.
const (
	WriteOutage Symptom = "write-outage" // seconds in which writes failed, or took over five seconds
	ReadOutage  Symptom = "read-outage"  // the same for reads
	Mending     Symptom = "mending"      // seconds from the end of the faults until all was well
	Elections   Symptom = "elections"
	Duplicates  Symptom = "duplicates" // commands, apart from a rush, that were applied although their call has failed
	Refusals    Symptom = "refusals"   // calls of the operator that have failed for half a minute
	Stops       Symptom = "stops"      // how often a member has stopped by itself

	// Crashes counts the crashes that have met their call. Only runs with as many are compared.
	Crashes Symptom = "crashes"
)

// Later ends the name of a cost that arises during the last check. Such a cost is divided by the
// number of members.
const Later = "-later"

// A Circumstance is a fact about one run that limits the promises of any library.
type Circumstance string

// These are the circumstances.
const (
	// MajorityForgot means that, after a new disk, a majority of the voters lacked a committed
	// entry, and that the leadership did not last until the cluster was well.
	MajorityForgot Circumstance = "majority-forgot"

	// BothWrote means that clients have written, or were writing, to servers with another history
	// while the last copy still existed. StaleLed means that this history began as the last copy's.
	BothWrote Circumstance = "both-wrote"
	StaleLed  Circumstance = "stale-led"

	// SurvivorReplaced means that a server without data leads a term from after a survivor's recovery.
	SurvivorReplaced Circumstance = "survivor-replaced"

	// Refounded is like MajorityForgot, in a cluster that had no commands.
	Refounded Circumstance = "refounded"

	// MoveRefused means that no leader has taken the AddVoter with a server's new address.
	MoveRefused Circumstance = "move-refused"

	// ChangeChecked means that a leader has refused a change that would have cost its majority.
	ChangeChecked Circumstance = "change-checked"

	// NotWipedAlone means that a voter got a new disk together with another, or during a fault.
	NotWipedAlone Circumstance = "not-wiped-alone"

	// SurvivorWiped means that this voter was a recovered survivor, which the old members had
	// failed to join, or were to join during a fault.
	SurvivorWiped Circumstance = "survivor-wiped"

	// ForgottenTermLedTwice means that a term got its second leader after a voter that had reached
	// this term was bootstrapped on a new disk.
	ForgottenTermLedTwice Circumstance = "forgotten-term-led-twice"

	// PartlyRecovered means that some servers were recovered, while others went on without that.
	PartlyRecovered Circumstance = "partly-recovered"

	// KeptFailed means that Persist has failed, and has closed the sink of a custom store.
	// HashicorpKeptFailed means that it has closed any sink on a server that runs hashicorp/raft
	// beside this library, or before it.
	KeptFailed          Circumstance = "kept-failed"
	HashicorpKeptFailed Circumstance = "hashicorp-kept-failed"

	// PushedOut means that a custom store has replaced all whole snapshots by failed ones, for each
	// of which the operator or SnapshotInterval had asked.
	PushedOut Circumstance = "pushed-out"

	// LeaderLost means that a leadership has ended during the steps.
	LeaderLost Circumstance = "leader-lost"

	// FutileTerm means that a fault has kept a leader from committing in the first nine seconds of
	// its term.
	FutileTerm Circumstance = "futile-term"

	// CommitStalled means that a fault has kept a leader from committing an entry for nine seconds.
	CommitStalled Circumstance = "commit-stalled"

	// AilingLeaderLeft means that a leadership has ended while the leader's disk was slow or hung, or
	// its FSM hung.
	AilingLeaderLeft Circumstance = "ailing-leader-left"

	// LaggardLeft means that a leadership has ended which began while the leader's FSM was slow or
	// hung, and another voter's was not.
	LaggardLeft Circumstance = "laggard-left"

	// StrayLed means that a server with a list of one has elected itself before a leader reached
	// it.
	StrayLed Circumstance = "stray-led"

	// JoinedStray means that such a server has admitted an empty one, whose Join list names it.
	JoinedStray Circumstance = "joined-stray"

	// OlderLedAlone means that a member has led by a wrong list of one while it ran the history's
	// older library.
	OlderLedAlone Circumstance = "older-led-alone"

	// AloneInFault means that a member has broken LeadsAlone when it, or half of the voters, had a
	// fault, or had just had one.
	AloneInFault Circumstance = "alone-in-fault"

	// AloneAfterVote means that a member has broken LeadsAlone, and had voted in the term in which it
	// started.
	AloneAfterVote Circumstance = "alone-after-vote"

	// Unrestored means that a server with its state on disk has started with a stored snapshot that
	// the state lacks.
	Unrestored Circumstance = "unrestored"

	// RestartedAfterFailed means that a server has started after KeptFailed.
	RestartedAfterFailed Circumstance = "restarted-after-failed"

	// The circumstances below describe a cluster that has not got well.
	ListInMinority Circumstance = "list-in-minority" // no majority has the last leader's voters
	HalfEmpty      Circumstance = "half-empty"       // half of the voters, or more, have no log
	MovedEmpty     Circumstance = "moved-empty"      // a member at an unlisted address has no entry of a leader, or is a stray
	MovedUnasked   Circumstance = "moved-unasked"    // a member at an unlisted address has no join list
	MajorityMoved  Circumstance = "majority-moved"   // by the longest log, the voters that have not moved are no majority
)

func (s Score) String() string {
	var parts []string
	for _, promise := range slices.Sorted(maps.Keys(s.Broken)) {
		parts = append(parts, fmt.Sprintf("BROKEN %s (%s)", promise, s.Broken[promise]))
	}
	for _, c := range slices.Sorted(maps.Keys(s.Circumstances)) {
		parts = append(parts, string(c))
	}
	for _, cost := range slices.Sorted(maps.Keys(s.Costs)) {
		if s.Costs[cost] >= 0.05 {
			parts = append(parts, fmt.Sprintf("%s %.1f", cost, s.Costs[cost]))
		}
	}
	return strings.Join(parts, ", ")
}
