//go:build extensions

package main

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

const hasExtensions = true

// This file has the histories that need API which hashicorp/raft lacks. The last release must have it.
var extensions = []history{
	{"O24", "a server that has missed a recovery is added again while ReadIndex waits on it", readAfterMissedRecovery},
	{"O25", "a server that came through JoinCluster misses a recovery that lists it", joinedServerMissesRecovery},
	{"O26", "a server that has required a version alone is added to an older cluster", versionRequiredAlone},
	{"O27", "the servers restart one by one at new addresses, and nobody tells the leader", onEveryCluster(allMove)},
	{"W13", "a follower proposes 2,000 commands at once on lines of 125 KB/s", forwardedBurst},
}

// soon returns a context for a call that must not take long.
func soon() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(selfHealing, cancel)
	return ctx
}

// slowEntries is a transport on which heartbeats and forwarded calls overtake entries.
type slowEntries struct{ *raft.NetworkTransport }

func (slowEntries) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (s slowEntries) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if !isHeartbeat(req) {
		time.Sleep(time.Second)
	}
	return s.NetworkTransport.AppendEntries(id, to, req, resp)
}

func readAfterMissedRecovery(d *deployment) {
	missed := d.transfer(d.found(abc...), "a")
	d.settle()
	d.stop("b")
	d.write(missed, numbered(10)...)
	heal := d.isolate("a")
	d.stop("c")
	d.prepare = func(n *server) { n.transport = slowEntries{n.transport.(*raft.NetworkTransport)} }
	d.recover(voters("b"), "b")
	d.start("b")
	leader := d.leader("b")
	d.write(leader, "new")
	d.completes("AddNonvoter", leader.AddNonvoter(missed.id, missed.addr, 0, 0))
	heal()
	if _, err := missed.ReadIndex(soon()); err != nil {
		d.stalls("ReadIndex fails: %v", err)
	}
	if !same(missed.machine.commands(), "new") {
		d.violated("the read sees the abandoned state")
	}
}

func joinedServerMissesRecovery(d *deployment) {
	d.work(d.found("a", "b"))
	d.offline([]raft.ServerID{"c"}, func(n *server) error {
		all := []raft.ServerAddress{d.address("a"), d.address("b"), n.addr}
		return raft.JoinCluster(n.conf, n.disk.logs, n.disk.stable, n.disk.snaps, n.transport, all)
	})
	d.start("c")
	time.Sleep(patience)
	oneMissesRecovery(d, d.settle())
	d.isWell()
}

func versionRequiredAlone(d *deployment) {
	d.prepare = func(n *server) {
		if n.conf.Version = 1; n.id == "new" {
			n.conf.Version = 2
		}
	}
	d.work(d.found(abc...))
	lone := d.found("new")
	d.must(lone.RequireVersion(soon(), 2))
	d.addVoter("new", abc...)
	leader := d.settle()
	if lone.RequireVersion(soon(), 2) == nil {
		d.violated("RequireVersion(2) succeeds, although three members have version 1")
	}
	d.transfer(leader, "new")
	d.isWell()
}

// allMove is a rolling restart of pods that have no stable names.
func allMove(d *deployment, leader *server) {
	for _, id := range append(d.others(leader.id), leader.id) {
		d.move(id)
		d.settle()
		time.Sleep(prompt)
	}
}

func forwardedBurst(d *deployment) {
	d.net.shape(line{5 * time.Millisecond, 125_000})
	leader := d.found(abc...)
	defer d.keeps(leader)()
	follower, ctx, results := d.running[d.others(leader.id)[0]], soon(), make(chan error, 2000)
	defer d.timeWait()()
	for range cap(results) {
		go func() {
			_, _, err := follower.Propose(ctx, make([]byte, 500))
			results <- err
		}()
	}
	for range cap(results) {
		if err := <-results; err != nil {
			d.stalls("Propose fails: %v", err)
		}
	}
}
