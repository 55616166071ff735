package main

import (
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// A difference is a verdict other than safe that this library gets on purpose.
type difference struct {
	kind   verdict.Kind
	reason string
}

func (d difference) String() string { return emphasised(d.kind) + " on purpose: " + d.reason }

// onPurpose lists the differences in the histories that are written in Go. Each of those must end
// in exactly that way, so the list can't hide another fault or outlive its reason.
var onPurpose = map[string]difference{
	"O16":  {verdict.NeedsPerson, "a dispute: the server may have the last copy of committed commands, and only a person can give them up"},
	"O17":  {verdict.NeedsPerson, "a mistyped address must not destroy the commands of another cluster"},
	"O19b": {verdict.ChangesLeader, "each recovery draws its own term, so that servers which were recovered apart never pass for one history"},
	"W5d":  {verdict.ChangesLeader, "writes go on sooner under a leader whose disk works"},
}

// excuses lists the differences on purpose in lines of words, and the histories in which Raft
// promises nothing. It must hide no fault that could be mended: those belong in knownFaults.
var excuses = []excuse{
	// Raft promises nothing.
	{
		symptoms: anyDamage, circumstance: words.MajorityForgot,
		reason: "a majority has forgotten a committed entry", way: "A majority loses its disks",
	},
	{
		symptoms: "lost-write stale-read no-start", history: `:\d+ (\S+ )*survivekeep:.* wipe`, circumstance: words.SurvivorWiped,
		reason: "a fault has kept the old members from joining a survivor, which then loses its disk", way: "A majority loses its disks",
	},
	{
		symptoms: "erased", history: ` (plainnet|fewkeys|hashicorp) `, circumstance: words.BothWrote,
		reason: "without cluster IDs, nothing shows which of two histories is the older one", way: "Two clusters that have both written meet",
	},
	{
		symptoms: "erased", history: `(recoveralone|survive\w*):.* (recover|outlive\w*):`, circumstance: words.StaleLed,
		reason: "a recovery lets one of two histories with the same cluster ID replace the other", way: "A recovery of several servers elects the wrong one",
	},
	{
		symptoms: "erased", history: `wipe`, circumstance: words.StaleLed,
		reason: "stale and wiped servers have elected a leader under the last copy's cluster ID", way: "A recovery of several servers elects the wrong one",
	},
	{
		symptoms: "two-leaders", circumstance: words.Refounded,
		reason: "a majority has forgotten its votes",
	},
	{
		symptoms: "two-leaders diverged", history: `wipeboot:`, circumstance: words.ForgottenTermLedTwice,
		reason: "without a join list, a voter with a new disk can vote again in a term that it has forgotten, however much later",
	},
	{
		symptoms: "no-writes left-behind voters-differ", history: `(remove|demote|swap|grow\w*):.* wipe`, circumstance: words.Refounded,
		reason: "a majority has forgotten a change of the members",
	},
	{
		symptoms: "no-writes", history: allThen + `wipe:S|wipealone:\S+ wipe:[OR]`, circumstance: words.Refounded,
		reason: "no server has a list of the members",
	},
	{
		symptoms: "diverged left-behind", history: `plainnet|fewkeys|hashicorp`, circumstance: words.Refounded,
		reason: "a majority has forgotten its term, and a part or a library drops the cluster ID that would show it",
	},
	{
		symptoms: "no-writes left-behind", history: `drift|move`, circumstance: words.MajorityMoved,
		reason: "the voters at their listed addresses are no majority, so no leader can record a move",
	},
	{
		symptoms: "no-writes left-behind unready", history: `wrapnet|plainnet|bindaddr`, circumstance: words.MoveRefused,
		reason: "neither the operator nor the transport has told a server's new address",
	},

	// A person must decide, and the log and raftctl say so.
	{
		symptoms: "no-writes", history: ` (node|host) .*(wipe|growearly|reject:.* survive:)`, circumstance: words.HalfEmpty,
		reason: "with a Join list, a server on a new disk does not vote until a leader has admitted it",
	},
	{
		symptoms: "left-behind", history: `recoveralone`, circumstance: words.StrayLed,
		reason: "a server that was recovered alone, and has elected itself, is another cluster",
	},
	{
		symptoms: "no-writes", history: `recoveralone:.* (growearly|wipe)`, circumstance: words.JoinedStray,
		reason: "the majority needs a voter that has started empty, and has joined such a server",
	},
	{
		symptoms: "left-behind", history: strayWithSnapshot, circumstance: words.StrayLed,
		reason: "a server that has led alone, and has a snapshot, may have commands of its own",
	},
	{
		symptoms: "no-writes", history: strayWithSnapshot, circumstance: words.ListInMinority,
		reason: "the majority needs such a server",
	},
	{
		symptoms: "shut-out", history: `crash-.* outlive:`, circumstance: words.SurvivorReplaced,
		reason: "the survivor has died before it could send its state, and refuses a leader without data",
	},
	{
		symptoms: "shut-out left-behind no-writes", history: `crash-.* outlivealone:`, circumstance: words.LeaderLost,
		reason: "the survivor has died before it could send its state, and servers that list only themselves lead again",
	},
	{
		symptoms: "shut-out left-behind no-writes", history: ` live .*outlivealone:`, circumstance: words.StrayLed,
		reason: "this store lists a snapshot from the start, so servers that have led alone may have commands of their own",
	},
	{
		symptoms: "shut-out", history: ` live .*(demote|grownonvoter):.* outlivealone:`, circumstance: words.MajorityForgot,
		reason: "the same holds for a sole voter that has bootstrapped again, although its list of one is no mistake",
	},
	{
		symptoms: "shut-out left-behind", history: ` live .*crash-.* outlive:`, circumstance: words.MajorityForgot,
		reason: "and for a server that has crashed while it gave up its log for the survivor's",
	},
	{
		symptoms: "no-writes", history: `^1 .*growlone:\S+ (\S+ )*recover:[SF]`, circumstance: words.StrayLed,
		reason: "a sole voter does not give its state up for a second voter that has refused it, and was then recovered",
	},
	{
		symptoms: "write-outage read-outage refusals", against: theirs, history: ` live .*growlone:.* survive`, circumstance: words.StrayLed, atMost: 35,
		reason: "a server that has led alone, and has a snapshot, refuses the cluster until the recovery",
	},
	{
		symptoms: "no-writes", history: `growlone:L survivekeep:S`, circumstance: words.ListInMinority,
		reason: "the survivor had not yet joined, so it is another cluster, and the old members keep their data from it",
	},
	{
		symptoms: "no-start no-writes left-behind", history: `survivekeep:.* survivekeep:`, circumstance: words.ListInMinority,
		reason: "a server that has missed a recovery, and is recovered too, is another cluster",
	},
	{
		symptoms: "no-writes voters-differ", history: wrongList, circumstance: words.ListInMinority,
		reason: "without a majority for one list, nobody can tell which list is the wrong one",
	},
	{
		symptoms: "voters-differ", history: ` fewkeys .*outlivealone:`, circumstance: words.ListInMinority,
		reason: "the same holds if, without cluster IDs, logs that began alone seem to end with the survivor's snapshot",
	},
	{
		symptoms: "voters-differ", history: `(plainnet|hashicorp).*` + wrongList,
		reason: "the transport or hashicorp/raft lacks the field by which a leader learns a follower's list",
	},
	{
		symptoms: "voters-differ", history: `(grownonvoter|demote):\S+ (\S+ )*(wipeboot|recover|` + wrongList + `):[SFR]`,
		reason: "a leader corrects no list that gives a vote to another running server",
	},
	{
		symptoms: "no-writes left-behind", history: `drift`, circumstance: words.MovedUnasked,
		reason: "only a join list tells a member that has moved from its copy; without one it needs AddVoter, as with hashicorp/raft",
	},
	{
		symptoms: "no-writes left-behind", history: `drift`, circumstance: words.MovedEmpty,
		reason: "a server at a new address must show the cluster's log, or be added by AddVoter",
	},

	// The differences on purpose stand in docs/reference/compatibility.md.
	{
		symptoms: "read-outage", against: theirs, history: `(slow|block)fsm`, atMost: 10, plusFaults: true, isExempt: true,
		reason: "VerifyLeader waits for the FSM, so that the read is linearizable",
	},
	{
		symptoms: "read-outage", against: theirs, history: `(full|hungdisk|mtu|slowdisk|norestore|sink|busy):|^2 .*narrow.* wipe`,
		circumstance: words.LeaderLost, atMost: 15, plusFaults: true, isExempt: true,
		reason: "a linearizable read needs a leader that has committed an entry of its own term",
	},
	{
		symptoms: "read-outage", against: theirs, history: `mtu:[LS].* (full|hungdisk|blockfsm):[OA]|(full|hungdisk|blockfsm):[OA].* mtu:[LS]`,
		circumstance: words.LeaderLost, atMost: 5, plusFaults: true, isExempt: true,
		reason: "a leader whose entries get lost gives way, and can't know that the others would fail to store or apply them",
	},
	{
		symptoms: "read-outage", against: theirs, history: ` idle .*full:[LA].* wipe:`, circumstance: words.NotWipedAlone, atMost: 5, plusFaults: true, isExempt: true,
		reason: "only a new entry proves that several forgotten votes do not matter, and a leader that can't store it steps down",
	},
	{
		symptoms: "elections", against: theirs, history: ` idle .*full:[LA].* wipe:`, circumstance: words.NotWipedAlone, atMost: 2, isExempt: true,
		reason: "that leader is then replaced",
	},
	{
		symptoms: "write-outage read-outage", against: theirs, history: `^2 .*reject:.* cut:`, circumstance: words.LeaderLost, atMost: 5, plusFaults: true, isExempt: true,
		reason: "a connection that has gone silent is given up, so the server with the longer log can't ask for the other's vote",
	},
	{
		symptoms: "write-outage read-outage mending", against: theirs, history: `(norestore|sink):`, margin: 15, isExempt: true,
		reason: "a snapshot that the follower has refused is sent again after a pause of up to 15 seconds",
	},
	{
		symptoms: "write-outage read-outage", against: theirs, history: `^2 .*(` + oneWay + `.* ` + unwritten + `|` + unwritten + `.* ` + oneWay + `)`,
		circumstance: words.LeaderLost, atMost: 5, plusFaults: true, isExempt: true,
		reason: "a leader sends entries while it writes them, so the longer log may be on the server that can't ask for votes",
	},
	{
		symptoms: "refusals", against: theirs, history: `:\d|(grow|wipe|recover)a?lone|drift`, circumstance: words.ChangeChecked, atMost: 5, isExempt: true,
		reason: "a removal that leaves no live majority is refused",
	},
	{
		symptoms: "read-outage", against: theirs, history: ` reader .*(drift|` + wrongList + `)`, atMost: 60, plusFaults: true, isExempt: true,
		reason: "the entry that corrects a list or records an address is one that the FSM does not see",
	},
	{
		symptoms: "read-outage", against: theirs, history: `^[45].* reader | reader .*grow`, circumstance: words.NotWipedAlone, atMost: 25, plusFaults: true, isExempt: true,
		reason: "if another voter is missing, only a new entry proves that a forgotten vote does not matter",
	},
	{
		symptoms: "elections", against: theirs, circumstance: words.NotWipedAlone, atMost: 1, isExempt: true,
		reason: "a leader gives way if it reaches a majority only with voters that may have forgotten a vote",
	},
	{
		symptoms: "duplicates", against: theirs, history: `(slow|block)fsm`, atMost: 25, plusFaults: true,
		reason: "calls that wait for the FSM fail at a shutdown or a handover, and do not hang",
	},
	{
		symptoms: "duplicates", circumstance: words.LaggardLeft, atMost: 20,
		reason: "a new leader whose FSM is behind hands over within seconds, and fails the calls of those seconds after a minute",
	},
	{
		symptoms: "duplicates", history: ` (plainnet|wrapnet|hashicorp) `, circumstance: words.LaggardLeft, atMost: 125,
		reason: "if no voter can report on its FSM, that leader waits a minute, hands over on trust, and fails that minute's calls",
	},
	{
		symptoms: "duplicates", history: ` transfer:`, circumstance: words.LaggardLeft, atMost: 65,
		reason: "a laggard that a caller has chosen leads for a minute, hands over, and fails that minute's calls",
	},
	{
		symptoms: "duplicates", against: theirs, history: `slowfsm:A:.* (rejoin|restart|kill):S`, circumstance: words.LeaderLost, atMost: 40, isExempt: true,
		reason: "a snapshot waits for a slow FSM's batch, so the length of a batch decides whether a restart replays the log, and how many calls wait",
	},
	{
		symptoms: "elections", against: theirs, history: `(disk|blockfsm):[LFSO]|(plain|wrap)net.*hungdisk:A|(disk|blockfsm):A.* (grow|swap)`,
		circumstance: words.AilingLeaderLeft, atMost: 3, isExempt: true,
		reason: "a leader whose disk or FSM hangs gives way, unless the transport shows that the others' disks hang too",
	},
	{
		symptoms: "elections", against: theirs, history: `(hung|slow)disk:.* (remove|demote|rejoin|replace|swap):`, circumstance: words.AilingLeaderLeft, atMost: 3, isExempt: true,
		reason: "a membership change waits for the leader's disk, so that leader gives way, and the operator then removes its successors",
	},
	{
		symptoms: "elections", history: `lowdisk:`, atMost: 3, isExempt: true,
		reason: "a leader with a low disk gives way, and the other libraries do not see this fault",
	},
	{
		symptoms: "duplicates read-outage", history: `lowdisk:.* hungdisk:[OA].* grow:`, circumstance: words.LeaderLost, atMost: 15, isExempt: true,
		reason: "such a leader gives way to a new voter, which can't be elected while the other voters' disks hang",
	},
	{
		symptoms: "elections", against: theirs, history: `mtu:[LS]`, atMost: 3, isExempt: true,
		reason: "a leader whose entries reach nobody gives way",
	},
	{
		symptoms: "elections", against: theirs, history: allThen + `mtu:S`, circumstance: words.CommitStalled, atMost: 30, isExempt: true,
		reason: "each leader gives way after ten seconds if nobody's entries arrive",
	},
	{
		symptoms: "duplicates", against: theirs, history: `large.* narrow|narrow.* large`, circumstance: words.LeaderLost, atMost: 40, isExempt: true,
		reason: "in both libraries, calls fail that wait for a voter on a slow link when a leadership ends; the size of a request decides which",
	},
	{
		symptoms: "elections", against: theirs, history: `(restart|upgrade|downgrade|wipe|wipeboot|swap|drift):E`, atMost: 5, isExempt: true,
		reason: "the voters replace a stopped leader at once, in the order of their list, which is the operator's order too",
	},
	{
		symptoms: "elections refusals write-outage read-outage", against: theirs, history: oneWay + `.* transfer:`, atMost: 15, isExempt: true,
		reason: "a transfer succeeds only if its target leads, so the operator repeats it for half a minute",
	},
	{
		symptoms: "refusals", against: theirs, history: `(demote|grownonvoter):.* transfer:`, atMost: 1, isExempt: true,
		reason: "only a voter can be the target of a transfer",
	},
	{
		symptoms: "elections", against: theirs, history: `wipeshort`, atMost: 3, isExempt: true,
		reason: "a new server waits for the members that it lists before it follows a leader that it does not list",
	},
	{
		symptoms: "elections", against: theirs, history: `(full|hungdisk|mtu|blockfsm|slowfsm|norestore|sink|busy):`, circumstance: words.FutileTerm, atMost: 60, isExempt: true,
		reason: "a leader that has committed nothing in ten seconds gives way, and a fault lasts up to eleven minutes",
	},
	{
		symptoms: "duplicates", against: theirs, history: `(hungdisk|mtu|full):`, circumstance: words.CommitStalled, atMost: 25, isExempt: true,
		reason: "the commands of the first ten seconds fail if a leader can't commit for long, and do not hang",
	},
	{
		symptoms: "duplicates", against: theirs, history: `hungdisk:A|hungdisk:.* (hung|slow)disk:|slowdisk:.* hungdisk:`, circumstance: words.CommitStalled, atMost: 15, isExempt: true,
		reason: "a leader stays while the other disks are no better, and its waiting calls fail if it gives way later",
	},
	{
		symptoms: "write-outage read-outage", against: theirs, history: `^2.* reader .*` + unwritten, circumstance: words.PartlyRecovered,
		atMost: 5, plusFaults: true, isExempt: true,
		reason: "a recovery costs an election, and the new term's entry needs both disks",
	},
	{
		symptoms: "write-outage read-outage", against: theirs, history: ` idle .*(recover|outlive\w*):`, atMost: 8, plusFaults: true, isExempt: true,
		reason: "servers without commands let a survivor campaign first, so the next fault may find them without a leader",
	},
	{
		symptoms: "elections", against: theirs, circumstance: words.PartlyRecovered, atMost: 4, isExempt: true,
		reason: "each recovery draws its own term, so that servers which were recovered apart never pass for one history",
	},
}

const (
	anyDamage = "lost-write stale-read two-leaders diverged no-writes left-behind voters-differ"
	allThen   = `:A\S* (\S+:S\S* )*` // the next step with the role S concerns all servers
	oneWay    = `(deaf|mute|reject):`
	unwritten = `(full|hungdisk|slowdisk|crash-store):`
	wrongList = `(wipealone|wipeshort|recoveralone)`

	strayWithSnapshot = ` live .*(growlone|wipealone)|(growlone|wipealone):\S+ .*(snapshot|nopersist|recover)`
)
