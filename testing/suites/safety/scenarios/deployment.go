package main

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// selfHealing is how long a cluster may take to get well before it counts as needing a person.
const selfHealing = 2 * time.Minute

// deployment is a service and its operator: whole servers with the default settings, which talk
// through the library's NetworkTransport.
type deployment struct {
	*stage
	prepare func(*server) // if set, changes each server before it starts

	running   map[raft.ServerID]*server
	disks     map[raft.ServerID]*disk
	addresses map[raft.ServerID]raft.ServerAddress // of the servers that have moved

	isIdle  bool     // the service only elects a leader, so work writes nothing
	written []string // the commands that every member must have
}

func newDeployment(s *stage) *deployment {
	return &deployment{
		stage: s, running: map[raft.ServerID]*server{}, disks: map[raft.ServerID]*disk{},
		addresses: map[raft.ServerID]raft.ServerAddress{},
	}
}

var abc = []raft.ServerID{"a", "b", "c"}

// configure returns a server without a transport, with the disk that it had before.
func (d *deployment) configure(id raft.ServerID) *server {
	if d.disks[id] == nil {
		d.disks[id] = newDisk()
	}
	conf := raft.DefaultConfig()
	conf.LocalID, conf.Logger, conf.TrailingLogs = id, d.logger(id), 2
	return &server{stage: d.stage, id: id, addr: d.address(id), conf: conf, machine: new(machine), disk: d.disks[id]}
}

func (n *server) transportOn(p *port) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithLogger(p, 3, 10*time.Second, n.conf.Logger)
}

// process returns a server that is ready to be started.
func (d *deployment) process(id raft.ServerID) *server {
	n := d.configure(id)
	n.transport = n.transportOn(d.net.listen(n.addr))
	if d.prepare != nil {
		d.prepare(n)
	}
	return n
}

func (d *deployment) address(id raft.ServerID) raft.ServerAddress {
	if moved, ok := d.addresses[id]; ok {
		return moved
	}
	return addressOf(id)
}

// offline runs a tool on the stores of servers that are stopped.
func (d *deployment) offline(ids []raft.ServerID, tool func(*server) error) {
	for _, id := range ids {
		n := d.process(id)
		d.must(tool(n))
		d.must(n.transport.(raft.WithClose).Close())
	}
}

func (d *deployment) bootstrap(members raft.Configuration, ids ...raft.ServerID) {
	d.offline(ids, func(n *server) error {
		return raft.BootstrapCluster(n.conf, n.disk.logs, n.disk.stable, n.disk.snaps, n.transport, members)
	})
}

// recover forces a configuration on servers, as a service does that finds a peers.json.
func (d *deployment) recover(members raft.Configuration, ids ...raft.ServerID) {
	d.offline(ids, func(n *server) error {
		return raft.RecoverCluster(n.conf, n.machine, n.disk.logs, n.disk.stable, n.disk.snaps, n.transport, members)
	})
}

// found bootstraps and starts a cluster, and returns its leader.
func (d *deployment) found(ids ...raft.ServerID) *server { return d.foundWith(voters(ids...), ids...) }

// foundWith is like found, for a cluster of which only some members start.
func (d *deployment) foundWith(members raft.Configuration, ids ...raft.ServerID) *server {
	d.bootstrap(members, ids...)
	d.start(ids...)
	return d.leader(ids...)
}

func (d *deployment) start(ids ...raft.ServerID) {
	for _, id := range ids {
		n := d.process(id)
		if err := n.start(); err != nil {
			d.needsPerson("%s does not start: %v", id, err)
		}
		d.running[id] = n
	}
}

// stop ends the processes of servers, and keeps their disks.
func (d *deployment) stop(ids ...raft.ServerID) {
	for _, id := range ids {
		d.must(d.running[id].transport.(raft.WithClose).Close())
	}
	for _, id := range ids {
		_ = d.mustEnd(d.running[id].Shutdown().Error, "%s does not stop", id)
		delete(d.running, id)
	}
}

// wipe stops servers, and replaces their disks by empty ones.
func (d *deployment) wipe(ids ...raft.ServerID) {
	d.stop(ids...)
	for _, id := range ids {
		delete(d.disks, id)
	}
}

// all returns the servers that are running.
func (d *deployment) all() []raft.ServerID { return slices.Sorted(maps.Keys(d.running)) }

// others returns the running servers except one.
func (d *deployment) others(id raft.ServerID) []raft.ServerID {
	return slices.DeleteFunc(d.all(), func(other raft.ServerID) bool { return other == id })
}

// isolate cuts a server off from all others that have ever run, and returns the function that ends
// this.
func (d *deployment) isolate(id raft.ServerID) (heal func()) {
	others := slices.Collect(maps.Keys(d.disks))
	set := func(isCut bool) {
		for _, other := range others {
			d.net.setCut(d.address(id), d.address(other), isCut)
		}
	}
	set(true)
	return func() { set(false) }
}

// heals waits until problem returns "", and notes the time that this took. If the problem lasts,
// the history ends with it.
func (d *deployment) heals(problem func() string) {
	defer d.timeWait()()
	for end := time.Now().Add(selfHealing); ; time.Sleep(20 * time.Millisecond) {
		text := problem()
		if text == "" {
			return
		}
		if time.Now().After(end) {
			d.needsPerson("%s", text)
		}
	}
}

// leader waits until one of the servers leads and commits.
func (d *deployment) leader(ids ...raft.ServerID) (leader *server) {
	d.heals(func() string {
		for _, id := range ids {
			leader = d.running[id]
			if leader.State() != raft.Leader {
				continue
			}
			if err, ended := ends(prompt, func() error { return leader.Barrier(prompt).Error() }); ended && err == nil {
				return ""
			}
		}
		return "no leader commits"
	})
	return leader
}

// settle waits until all running servers follow one leader and have its state, and returns the
// leader. That state must be the acknowledged one.
func (d *deployment) settle() *server {
	leader := d.leader(d.all()...)
	index := leader.AppliedIndex()
	if !same(leader.machine.commands(), d.written...) {
		d.violated("the leader's state is not the acknowledged one")
	}
	d.heals(func() string {
		for _, id := range d.all() {
			n := d.running[id]
			if address, _ := n.LeaderWithID(); address == "" || n.AppliedIndex() < index {
				return "a server does not catch up"
			}
		}
		return ""
	})
	for _, id := range d.all() {
		if !within(prompt, func() bool { return same(d.running[id].machine.commands(), d.written...) }) {
			d.violated("a server follows the leader with another state")
		}
	}
	return d.leader(d.all()...)
}

// write applies commands one after the other. Each must succeed.
func (d *deployment) write(leader *server, commands ...string) {
	defer d.timeWait()()
	for _, c := range commands {
		d.completes("a write", leader.Apply([]byte(c), 0))
		d.written = append(d.written, c)
	}
}

// completes waits for a call that nothing should keep from succeeding.
func (d *deployment) completes(call string, f raft.Future) {
	switch err, ended := ends(selfHealing, f.Error); {
	case !ended:
		d.stalls("%s does not end", call)
	case err == raft.ErrLeadershipLost || err == raft.ErrNotLeader:
		d.decide(verdict.ChangesLeader, fmt.Sprintf("%s fails: %v", call, err))
	case err != nil:
		d.needsPerson("%s fails: %v", call, err)
	}
}

// work writes a few commands, unless the service is idle.
func (d *deployment) work(leader *server) {
	for i := 0; i < 5 && !d.isIdle; i++ {
		d.write(leader, fmt.Sprint("command ", len(d.written)))
	}
}

// addVoter adds a server to the cluster of the members, and repeats the call after a failure, as
// services do. It returns when the server has that cluster's configuration.
func (d *deployment) addVoter(id raft.ServerID, members ...raft.ServerID) {
	d.heals(func() string {
		if err, ended := ends(prompt, d.leader(members...).AddVoter(id, d.address(id), 0, prompt).Error); !ended || err != nil {
			return fmt.Sprintf("%s is not added: %v", id, err)
		}
		return ""
	})
	d.heals(func() string {
		if len(d.running[id].GetConfiguration().Configuration().Servers) <= len(members) {
			return "the server that was added does not join"
		}
		return ""
	})
}

// keeps returns a function that ends the history if leader has not led all the time since this
// call.
func (d *deployment) keeps(leader *server) (check func()) {
	term := leader.CurrentTerm()
	return func() {
		if leader.State() != raft.Leader || leader.CurrentTerm() != term {
			d.decide(verdict.ChangesLeader, "")
		}
	}
}

// isWell checks the end of a history. All running servers must take a write, and three or more must
// take another after their leader has stopped, which shows that the followers vote.
func (d *deployment) isWell() {
	d.write(d.settle(), "at the end")
	if leader := d.settle(); len(d.running) > 2 {
		d.stop(leader.id)
		d.write(d.settle(), "after the last failover")
	}
}

// snapshot makes servers take a snapshot and compact their logs.
func (d *deployment) snapshot(ids ...raft.ServerID) {
	for _, id := range ids {
		d.completes("a snapshot", d.running[id].Snapshot())
	}
}

// transfer hands the leadership to a server, and returns that server.
func (d *deployment) transfer(leader *server, to raft.ServerID) *server {
	if leader.id != to {
		d.completes("a transfer", leader.LeadershipTransferToServer(to, d.address(to)))
	}
	return d.leader(to)
}
