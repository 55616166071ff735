package main

import (
	"time"

	"github.com/hashicorp/raft"
)

// This file has the histories in which servers lose their disks, or meet a log that is not theirs.
var mishaps = []history{
	{"O12a", "a server that began alone is added", onEveryCluster(loneServerJoins)},
	{"O13b", "two servers of a cluster without commands bootstrap again, and their leader stops before the third returns", foundedAgainAndLeaderStops},
	{"O13c", "two such servers take commands, and the third has seen more elections", foundedAgainWithCommands},
	{"O15", "a follower gets an entry that a leader of hashicorp/raft had left below its snapshot", leftoverEntry},
	{"O16", "two servers lose their disks and bootstrap again; the third has the only copy of the commands", lastCopy},
	{"O17", "a server with the commands of another cluster is added", foreignServerIsAdded},
	{"O18", "all servers start from images of their disks that were taken moments apart", repeated(6, startsFromImages)},
}

func loneServerJoins(d *deployment, _ *server) {
	d.found("d")
	d.addVoter("d", abc...)
}

// foundAgain wipes and bootstraps all servers but one, which is cut off until heal is called.
func (d *deployment) foundAgain(kept raft.ServerID) (leader *server, heal func()) {
	heal = d.isolate(kept)
	restarted := d.others(kept)
	d.wipe(restarted...)
	return d.foundWith(voters(abc...), restarted...), heal
}

func foundedAgainAndLeaderStops(d *deployment) {
	d.found(abc...)
	leader, heal := d.foundAgain(d.others(d.settle().id)[0])
	time.Sleep(prompt)
	d.stop(leader.id)
	heal()
	d.isWell()
}

// foundedAgainWithCommands has a server whose log looks newer than the cluster's, but is empty of
// commands. That server must not be elected.
func foundedAgainWithCommands(d *deployment) {
	leader := d.found(abc...)
	for _, id := range []raft.ServerID{"a", "b", "c", "a"} {
		leader = d.transfer(leader, id)
	}
	d.settle()
	leader, heal := d.foundAgain("c")
	d.work(leader)
	time.Sleep(prompt)
	heal()
	time.Sleep(time.Minute)
	d.isWell()
}

// leftoverEntry can happen during an upgrade. hashicorp/raft keeps its uncommitted entries when it
// installs a snapshot, and as a leader sends them to a follower whose log ends among them.
func leftoverEntry(d *deployment) {
	first := d.transfer(d.found(abc...), "a")
	d.start("n")
	d.completes("AddNonvoter", first.AddNonvoter("n", d.address("n"), 0, 0))
	n, oldTerm := d.running["n"], first.CurrentTerm()
	leader := d.transfer(first, "b")
	d.work(leader)
	time.Sleep(time.Second)
	heal := d.isolate("n")
	d.work(leader)
	d.work(d.transfer(leader, "a"))
	time.Sleep(time.Second)
	d.snapshot(abc...)

	sender, last := raft.NewNetworkTransport(d.net.listen("sender"), 1, prompt, d.log), n.LastIndex()
	_ = sender.AppendEntries(n.id, n.addr, &raft.AppendEntriesRequest{ // the follower may refuse it
		RPCHeader: headerOf(first.transport, first.id), Term: first.CurrentTerm(), LeaderCommitIndex: first.CommitIndex(),
		PrevLogEntry: last, PrevLogTerm: oldTerm, Entries: []*raft.Log{command(last+1, oldTerm, "never committed")},
	}, new(raft.AppendEntriesResponse))

	d.transfer(first, "c")
	time.Sleep(time.Minute) // the requests of earlier leaders time out
	heal()
	d.isWell()
}

func lastCopy(d *deployment) {
	d.work(d.found(abc...))
	d.settle()
	d.written = nil
	leader, heal := d.foundAgain("c")
	d.write(d.transfer(d.transfer(leader, "a"), "b"), numbered(20)...)
	heal()
	d.isWell()
}

func foreignServerIsAdded(d *deployment) {
	d.write(d.found("x"), "foreign")
	d.written = nil
	leader := d.found(abc...)
	d.work(d.transfer(d.transfer(leader, "a"), "b"))
	d.addVoter("x", abc...)
	d.isWell()
}

// startsFromImages may lose the writes after the second image, but the servers must agree. Their
// stores keep no commit index, so the server with the newest image can't know that it has committed
// entries.
func startsFromImages(d *deployment) {
	leader, images := d.found(abc...), map[raft.ServerID]*disk{}
	for _, id := range abc {
		d.work(leader)
		time.Sleep(time.Second)
		images[id] = d.disks[id].copy()
	}
	d.stop(abc...)
	d.disks = images
	d.start(abc...)
	if leader := d.leader(abc...); leader.id != "c" {
		d.written = d.written[:len(d.written)*2/3]
	}
	d.isWell()
}
