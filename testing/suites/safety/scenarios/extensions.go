//go:build extensions

package main

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

const hasExtensions = true

// This file has the histories that need API which hashicorp/raft lacks. The last release must have
// it.
var extensions = []history{
	{"O24", "a server that has missed a recovery is added again while ReadIndex waits on it", readAfterMissedRecovery},
	{"O25", "a server that came through JoinCluster misses a recovery that lists it", joinedServerMissesRecovery},
	{"O26", "a server that has required a version alone is added to an older cluster", versionRequiredAlone},
	{"W13", "a follower proposes 2,000 commands at once on lines of 125 KB/s", forwardedBurst},
	{"W14a", "a group takes small commands beside eight groups whose FSMs hang", besideBlockedGroups},
	{"W14b", "a group replays its log while the FSMs of 60 others are busy", replayBesideBusyGroups},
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

// isHeartbeat reports whether transports would recognize a request as a heartbeat.
func isHeartbeat(a *raft.AppendEntriesRequest) bool {
	return a.Term != 0 && len(a.Addr) > 0 && a.PrevLogEntry == 0 && a.PrevLogTerm == 0 &&
		len(a.Entries) == 0 && a.LeaderCommitIndex == 0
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

// host is a host of groups, each of which has no other member.
type host struct {
	*raftgroups.Host
	stage *stage
}

func (s *stage) host(dir string) host {
	h, err := raftgroups.Open(raftgroups.Config{ID: "h", Dir: dir, Stream: s.net.listen("h"), Logger: slog.New(slog.NewTextHandler(s.log, nil))})
	s.must(err)
	return host{h, s}
}

// group opens a group, and founds it if it is new.
func (h host) group(number int, fsm raft.FSM) *raftnode.Node {
	n, err := h.Open(fmt.Sprint("group", number), fsm, h.Address())
	h.stage.must(err)
	h.stage.await("the group to lead", func() bool { return n.State() == raft.Leader })
	return n
}

func blockedMachine() *machine {
	m := new(machine)
	m.applying.shut()
	return m
}

// besideBlockedGroups counts the commands that can share a flush and a round trip.
func besideBlockedGroups(d *deployment) {
	h := d.host(d.dir())
	for i := range 8 {
		blocked := h.group(1+i, blockedMachine())
		for begin, sent := time.Now(), 0; time.Since(begin) < time.Second && sent < 256; sent++ {
			begin = time.Now()
			blocked.Apply(make([]byte, 64<<10), time.Second)
		}
	}
	fsm := blockedMachine()
	healthy := h.group(0, fsm)
	var futures []raft.Future
	for range 100 {
		futures = append(futures, healthy.Apply(make([]byte, 100), time.Second))
	}
	fsm.applying.open()
	for i, f := range futures {
		if f.Error() != nil {
			d.stalls("the healthy group takes only %d of 100 small commands at a time", i)
		}
	}
}

// held reports whether a goroutine is waiting at the gate.
func (g *gate) held() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.waiting > 0
}

// replayBesideBusyGroups measures allocated bytes, which grow with each entry that is read.
func replayBesideBusyGroups(d *deployment) {
	const others, entries, size = 60, 1000, 200
	dir := d.dir()
	h := d.host(dir)
	for i := range others {
		d.succeed(h.group(1+i, new(machine)).Apply([]byte("x"), 0))
	}
	long := h.group(0, new(machine))
	for range entries {
		long.Apply(make([]byte, size), 0)
	}
	d.succeed(long.Barrier(0))
	d.must(h.Close(soon()))

	h = d.host(dir)
	for i := range others {
		fsm := blockedMachine()
		h.group(1+i, fsm)
		d.await("the FSM to be busy", fsm.applying.held)
	}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	d.succeed(h.group(0, new(machine)).Barrier(0))
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; used > 50*entries*size {
		d.stalls("the replay of %d KiB allocates %d MiB", entries*size>>10, used>>20)
	}
}
