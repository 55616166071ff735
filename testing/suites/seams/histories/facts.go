package main

import (
	"fmt"
	"slices"
)

// fact is a behaviour of the Raft library that a service's components, such as its FSM or its
// LogStore, may rely on.
type fact struct {
	part string
	name string
	look func(*record, see)
}

// see is the callback through which a check reports each event or sight that it has examined. The
// argument holds is true if that example shows the expected behaviour.
type see func(holds bool, example fmt.Stringer)

var facts = []fact{
	{"Transport", "Consumer is asked for once", once("Transport", "Consumer")},
	{"Transport", "nothing is called after Close", nothingAfter("Transport", "Close")},
	{"Transport", "LeaderCommitIndex is that of the leader, also far behind", tellsCommitIndex},
	{"Transport", "InstallSnapshot is given what the service's own store has opened", ownSnapshot},
	{"AppendPipeline", "Consumer is asked for once", once("AppendPipeline", "Consumer")},
	{"AppendPipeline", "is closed once", once("AppendPipeline", "Close")},
	{"AppendPipeline", "is closed after the last call has returned", nothingAfter("AppendPipeline", "Close")},
	{"AppendPipeline", "one request is sent at a time", oneAtATime("AppendPipeline", "AppendEntries")},
	{"AppendPipeline", "a request stays as it is once it was handed over", leftAlone("AppendPipeline")},
	{"StreamLayer", "is closed once", once("StreamLayer", "Close")},
	{"StreamLayer", "Dial is given the transport's timeout", succeeds("StreamLayer", "Dial to")},
	{"StreamLayer", "one connection is accepted at a time", oneAtATime("StreamLayer", "Accept")},
	{"StreamLayer", "an accepted connection is not read and written at the same time", oneAtATime("accepted connection", "Read", "Write")},

	{"LogStore", "one call to write at a time", oneAtATime("LogStore", "StoreLogs", "DeleteRange")},
	{"LogStore", "entries are stored behind the last, and deleted at one of the ends", succeeds("LogStore", "StoreLogs", "DeleteRange")},
	{"LogStore", "entries stay as they are once they were handed over", leftAlone("LogStore")},
	{"LogStore", "no commit index is staged unless RestoreCommittedLogs is set", nothingStaged},
	{"LogStore", "a staged commit index does not pass the entries that are stored with it", stagedWithinLog},
	{"StableStore", "one call to write at a time", oneAtATime("StableStore", "Set", "SetUint64")},
	{"StableStore", "values stay as they are once they were handed over", leftAlone("StableStore")},
	{"StableStore", "only CurrentTerm, LastVoteTerm and LastVoteCand are set", threeKeys},

	{"SnapshotStore", "Create is given the service's own transport", succeeds("SnapshotStore", "Create")},
	{"SnapshotStore", "what is opened is read", opened("Read")},
	{"SnapshotStore", "what is opened is closed", opened("Close")},
	{"SnapshotStore", "an increment continues the snapshot that is listed first", succeeds("SnapshotStore", "increment")},
	{"SnapshotSink", "is closed or cancelled", sinksEnd},
	{"SnapshotSink", "ID is asked for after Close", idAfterClose},
	{"SnapshotSink", "nothing is written after Close", nothingAfter("SnapshotSink", "Close", "Write")},

	{"FSM", "one call at a time", oneAtATime("FSM", "Apply", "ApplyBatch", "StoreConfiguration", "Snapshot", "Restore")},
	{"FSM", "a snapshot is released before the next is taken", oneSnapshotAtATime},
	{"FSM", "indexes rise", indexesRise},
	{"FSM", "commands have their Extensions and AppendedAt", succeeds("FSM", "Apply")},
	{"FSM", "a command is the same on all servers, AppendedAt included", sameEverywhere},
	{"FSM", "nothing is applied before NewRaft has returned", appliesAfterNewRaft},
	{"FSM", "commands and configurations stay as they are once they were handed over", leftAlone("FSM")},
	{"FSM", "a start restores before NewRaft returns", restoresInNewRaft},
	{"FSMSnapshot", "Persist is given the sink of the service's own store", succeeds("FSMSnapshot", "Persist")},
	{"FSMSnapshot", "is released once, after Persist", releasedOnce},

	{"Observer", "State and LeaderWithID are as new as what it is told", toldIsTrue},
	{"Observer", "a failed heartbeat has a LastContact", succeeds("Observer", "FailedHeartbeatObservation")},
	{"Observer", "a new leader is told its state before its name", stateBeforeName},
	{"NotifyCh", "true and false take turns", takeTurns("NotifyCh")},
	{"NotifyCh", "State is as new as what it is told", toldInTime("NotifyCh")},
	{"NotifyCh", "says true before the new leader has stored an entry", toldBeforeFirstEntry},
	{"LeaderCh", "State is as new as what it is told", toldInTime("LeaderCh")},

	{"futures", "a command is answered when the FSM here has applied it", applied},
	{"futures", "Response is what the FSM here has returned", succeeds("service", "Response")},
	{"futures", "a membership call is answered when a ConfigurationStore has it", configurationStored},
	{"futures", "Snapshot is answered when the log has TrailingLogs entries, as reloaded before", succeeds("service", "log after Snapshot")},
	{"futures", "Shutdown is answered when no part is in use any more", nothingAfterShutdown},
	{"futures", "State is Shutdown when Shutdown returns, answered or not", succeeds("service", "State after Shutdown")},
	{"futures", "GetConfiguration's index is applied", succeeds("service", "GetConfiguration")},
	{"futures", "LeaderWithID has the address that the transport decodes", succeeds("service", "LeaderWithID")},
	{"futures", "a server that is alone leads a HeartbeatTimeout after its start", leadsLate},

	{"order", "no earlier command is applied to a restored state", keepsOrder("Restore")},
	{"order", "a few earlier commands survive a transfer", keepsOrder("LeadershipTransfer")},
	{"order", "a few earlier commands survive the leader's removal", keepsOrder("RemoveServer")},
	{"order", "a few earlier commands survive the leader's demotion", keepsOrder("DemoteVoter")},
	{"order", "Barrier is answered when all earlier commands are applied", keepsOrder("Barrier")},
}

// calls returns the recorded calls to one kind of component, such as "FSM" or "LogStore". If names
// are given, it returns only the calls of those methods.
func (r *record) calls(kind string, names ...string) (list []*event) {
	for _, e := range r.events {
		if e.kind == kind && (len(names) == 0 || slices.Contains(names, e.call)) {
			list = append(list, e)
		}
	}
	return list
}

// each returns the same events as record.calls, but groups them by the component instance that
// received the call.
func (r *record) each(kind string, names ...string) (list [][]*event) {
	places := map[part]int{}
	for _, e := range r.calls(kind, names...) {
		i, ok := places[e.part]
		if !ok {
			i = len(list)
			places[e.part], list = i, append(list, nil)
		}
		list[i] = append(list[i], e)
	}
	return list
}

// over reports whether the call e returned before the other call began.
func (e *event) over(before *event) bool { return e.end > 0 && e.end < before.begin }

func once(kind, call string) func(*record, see) {
	return func(r *record, see see) {
		for _, calls := range r.each(kind, call) {
			see(len(calls) == 1, calls[len(calls)-1])
		}
	}
}

func oneAtATime(kind string, names ...string) func(*record, see) {
	return func(r *record, see see) {
		for _, calls := range r.each(kind, names...) {
			for i, e := range calls[1:] {
				see(calls[i].over(e), e)
			}
		}
	}
}

// nothingAfter returns a check that a component is not used after its final method, such as Close,
// has been called. The parameter last is the name of the final method, and names lists the methods
// to check. Every call of those methods must have returned before the final method was called.
func nothingAfter(kind, last string, names ...string) func(*record, see) {
	return func(r *record, see see) {
		ends := r.calls(kind, last)
		for _, e := range r.calls(kind, names...) {
			i := len(ends) - 1
			for i >= 0 && ends[i].part != e.part {
				i--
			}
			see(i < 0 || e == ends[i] || e.over(ends[i]), e)
		}
	}
}

// succeeds returns a check that no error was recorded for any of the named calls. This includes
// errors that a component only records, and does not return to the library.
func succeeds(kind string, calls ...string) func(*record, see) {
	return func(r *record, see see) {
		for _, e := range r.calls(kind, calls...) {
			see(e.err == nil, e)
		}
	}
}

func leftAlone(kind string) func(*record, see) {
	return func(r *record, see see) {
		for _, k := range r.kept {
			if k.event.kind == kind {
				see(k.now() == k.then, k.event)
			}
		}
	}
}
