package main

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// habits selects unusual behaviours for a test service and its stores, FSM and transport. Real
// services have these behaviours, although the Raft library's documentation does not cover them.
type habits struct {
	reusesBuffer    bool // callers encode each command into the same buffer
	changesCommands bool // the FSM decodes commands in place
	asksFromFSM     bool // the FSM calls methods of Raft from within Apply

	// locksState is true if each FSM snapshot is a read transaction, and Restore waits until all of
	// them are released.
	locksState bool

	leavesSinkOpen    bool // Persist closes the sink only when it fails
	batches           bool // the FSM is a BatchingFSM and a ConfigurationStore
	configured        bool // the FSM is a ConfigurationStore
	incremental       bool // snapshots are increments, see increments.go
	wholeAfterRestore bool // the first snapshot after a Restore is a full one

	// tracksCommit is true if the LogStore is a raft.CommitTrackingLogStore, though
	// RestoreCommittedLogs is not set.
	tracksCommit bool

	// readsRanges is true if the LogStore tracks the commit index, and also implements this
	// library's RangeLogStore.
	readsRanges bool

	// If countsFirst is true, FirstIndex returns the last deleted index plus 1, even if no such
	// entry exists, as hashicorp/raft's InmemStore does.
	countsFirst bool

	smallWrites bool // the LogStore refuses batches of more than 100 entries
	noGaps      bool // the LogStore is a raft.MonotonicLogStore
	cachesLogs  bool // the LogStore is behind a raft.LogCache
	threeKeys   bool // the StableStore accepts only the three keys of hashicorp/raft
	fullAtFirst bool // for the first few seconds, the StableStore is too full to store a vote
	namesLate   bool // the SnapshotStore gives a snapshot its ID only when the sink is closed

	// tapsAnew is true if each call of the transport's Consumer method creates a new channel and a
	// new goroutine.
	tapsAnew bool

	noPipelines     bool // the transport refuses pipelines with its own error
	brokenPipelines bool // every pipeline fails, as if a proxy ended long streams
	hangsUpFirst    bool // the service closes the transport before Shutdown
	bareTransport   bool // the transport has no optional interfaces
	namesNobody     bool // the transport strips the sender's ID and address from each message
	encodesPeers    bool // the transport has its own encoding of addresses
	packsSnapshots  bool // the transport compresses snapshots
	reusesRequests  bool // the transport reuses a request's memory once the request is answered
}

// service is a server with its own implementations of the stores, the FSM and the transport, which
// all record their calls.
type service struct {
	*raft.Raft // nil while it is down
	habits

	story   *story
	id      raft.ServerID
	addr    raft.ServerAddress
	conf    *raft.Config
	run     *run // what the onlooker watches; each start creates a new one
	disk    *disk
	machine *machine
	trans   *transport
	parts   parts // the stores, FSM and transport; each start creates new ones
	client  part  // records the service's calls to the library
	buffer  []byte
}

func (s *story) service(id raft.ServerID) *service {
	conf := raft.DefaultConfig()
	conf.LocalID, conf.TrailingLogs = id, 10
	conf.Logger = hclog.New(&hclog.LoggerOptions{Name: string(id), Output: s.log})
	v := &service{habits: s.habits, story: s, id: id, addr: addressOf(id), conf: conf,
		disk: newDisk(func() time.Duration { return s.writeTime(id) }), client: s.part(id, "service")}
	s.services = append(s.services, v)
	return v
}

func (v *service) part(kind string) part { return v.story.part(v.id, kind) }

// parts are the components that a service passes to NewRaft.
type parts struct {
	fsm    raft.FSM
	logs   raft.LogStore
	stable raft.StableStore
	snaps  raft.SnapshotStore
	trans  raft.Transport
}

func (v *service) newParts() parts {
	old := v.machine
	v.machine = &machine{part: v.part("FSM"), service: v}
	if v.conf.NoSnapshotRestoreOnStart {
		v.machine.state = old.commands()
	}
	v.trans = newTransport(v)
	logs := &logStore{v.part("LogStore"), v.disk, v}
	p := parts{v.machine, logs, &stableStore{v.part("StableStore"), v.disk, v},
		&snapshotStore{v.part("SnapshotStore"), v.disk, v}, v.trans}
	switch {
	case v.readsRanges:
		p.logs = rangeStore{trackingStore{logs}}
	case v.tracksCommit:
		p.logs = trackingStore{logs}
	}
	if v.cachesLogs {
		cache, err := raft.NewLogCache(16, p.logs)
		v.story.must("NewLogCache", err)
		p.logs = cache
	}
	if v.bareTransport {
		p.trans = bare{p.trans}
	}
	switch {
	case v.batches:
		p.fsm = batching{configured{v.machine}}
	case v.configured:
		p.fsm = configured{v.machine}
	}
	v.parts = p
	return p
}

// start starts the server from its disk. If voters are given, it first bootstraps a new
// cluster with them.
func (v *service) start(voters ...raft.Server) *service {
	p := v.newParts()
	if len(voters) > 0 {
		v.story.must("bootstrap", raft.BootstrapCluster(v.conf, p.logs, p.stable, p.snaps, p.trans, raft.Configuration{Servers: voters}))
	}
	changes := make(chan bool, 1000)
	v.conf.NotifyCh = changes
	e := v.client.called("NewRaft", 0, "")
	r, err := raft.NewRaft(v.conf, p.fsm, p.logs, p.stable, p.snaps, p.trans)
	v.story.must("NewRaft", e.returns(err))
	v.Raft = r
	v.run = v.story.onlooker.begin(v)
	v.machine.run.Store(v.run)
	v.trans.run.Store(v.run)
	go listen(v.part("NotifyCh"), v.run, changes)
	go listen(v.part("LeaderCh"), v.run, r.LeaderCh())
	r.RegisterObserver(raft.NewObserver(nil, false, observer(v.part("Observer"), v.run)))
	v.run.look(e)
	return v
}

// recover runs RecoverCluster on the stopped server, making it the only member of its cluster.
func (v *service) recover() {
	p := v.newParts()
	c := raft.Configuration{Servers: []raft.Server{{ID: v.id, Address: v.addr}}}
	e := v.client.called("RecoverCluster", 0, "")
	v.story.must("RecoverCluster", e.returns(raft.RecoverCluster(v.conf, p.fsm, p.logs, p.stable, p.snaps, p.trans, c)))
	v.trans.Close()
}

// listen records each value on a leadership channel, and whether State agrees with the value
// at that moment.
func listen(p part, r *run, changes <-chan bool) {
	for leads := range changes {
		e := p.called(fmt.Sprint(leads), 0, "")
		e.returns(differs(leads, r.State() == raft.Leader))
		r.look(e)
	}
}

// observer returns a filter that records each observation. The filter also records whether Raft's
// getter methods agree with the observation at that moment.
func observer(p part, r *run) raft.FilterFn {
	return func(o *raft.Observation) bool {
		var e *event
		switch d := o.Data.(type) {
		case raft.RaftState:
			e = p.called("RaftState", 0, d.String())
			e.returns(differs(d, r.State()))
		case raft.LeaderObservation:
			_, leader := r.LeaderWithID()
			e = p.called("LeaderObservation", 0, string(d.LeaderID))
			e.returns(differs(d.LeaderID, leader))
		case raft.PeerObservation:
			e = p.called("PeerObservation", 0, fmt.Sprint(d.Peer.ID, d.Removed))
			e.peer, e.removed = d.Peer.ID, d.Removed
		case raft.FailedHeartbeatObservation:
			e = p.called("FailedHeartbeatObservation", 0, string(d.PeerID))
			if d.LastContact.IsZero() {
				e.returns(errors.New("no LastContact"))
			}
		default:
			e = p.called(reflect.TypeOf(d).Name(), 0, "")
		}
		r.look(e)
		e.returns(nil)
		return false
	}
}

func differs[T comparable](want, is T) error {
	if want != is {
		return fmt.Errorf("in fact %v", is)
	}
	return nil
}

var errSilent = errors.New("no answer in a minute")

// ask calls the given function, which must call a method of Raft and return that method's future.
// ask waits for the future, and records the call under the given name.
func (v *service) ask(call, text string, ask func() raft.Future) error {
	e := v.client.called(call, 0, text)
	future, done, run := ask(), make(chan error, 1), v.run
	go func() {
		err := future.Error()
		if f, ok := future.(raft.IndexFuture); ok && err == nil {
			e.index = f.Index()
		}
		e.returns(err)
		run.lookAfter(e, err)
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-time.After(time.Minute):
		return errSilent
	}
}

// apply calls Apply on the server with the next command.
func (v *service) apply() error {
	command := v.story.nextCommand()
	data := []byte(command)
	if v.reusesBuffer {
		v.buffer = append(v.buffer[:0], command...)
		data = v.buffer
	}
	var f raft.ApplyFuture
	err := v.ask("Apply", command, func() raft.Future {
		f = v.ApplyLog(raft.Log{Data: data, Extensions: []byte(extension)}, 0)
		return f
	})
	if err == nil {
		v.story.acknowledged(command)
		v.client.called("Response", f.Index(), "").returns(differs(f.Response(), any(f.Index())))
	}
	return err
}

// extension is the value of Extensions in each command. Real services set that field when they
// split large commands into pieces.
const extension = "piece 1 of 1"

// snapshot takes a snapshot with TrailingLogs set to 3, and records whether the log was
// compacted accordingly.
func (v *service) snapshot() {
	const trailing = 3
	reloadable := v.ReloadableConfig()
	shorter := reloadable
	shorter.TrailingLogs = trailing
	v.story.must("ReloadConfig", v.ReloadConfig(shorter))
	v.story.must("Snapshot", v.ask("Snapshot", "", func() raft.Future { return v.Snapshot() }))
	first, last := v.disk.bounds()
	v.client.called("log after Snapshot", first, "").returns(differs(last-trailing+1, first))
	v.story.must("ReloadConfig", v.ReloadConfig(reloadable))
}

// member makes the server v call a membership method, such as AddVoter. The parameter "of" is the
// server whose membership changes.
func (v *service) member(call string, of *service) {
	v.story.must(call, v.ask(call, string(of.id), func() raft.Future {
		switch call {
		case "AddVoter":
			return v.AddVoter(of.id, of.addr, 0, 0)
		case "AddNonvoter":
			return v.AddNonvoter(of.id, of.addr, 0, 0)
		case "DemoteVoter":
			return v.DemoteVoter(of.id, 0, 0)
		default:
			return v.RemoveServer(of.id, 0, 0)
		}
	}))
}

// stop shuts the server down, and then waits ten seconds so that any late call to its stores, FSM
// or transport is recorded.
func (v *service) stop() {
	if v.hangsUpFirst {
		v.trans.Close()
	}
	v.story.must("Shutdown", v.ask("Shutdown", "", func() raft.Future {
		f := v.Shutdown()
		v.client.called("State after Shutdown", 0, "").returns(differs(raft.Shutdown, v.State()))
		return f
	}))
	if v.bareTransport {
		v.trans.Close()
	}
	time.Sleep(10 * time.Second)
	v.story.onlooker.end(v.run)
	v.Raft = nil
}

// look calls GetConfiguration and LeaderWithID. It records an error if the configuration's index
// exceeds the applied index, or if the leader's address does not match its ID.
func (v *service) look() {
	f, e := v.GetConfiguration(), v.client.called("GetConfiguration", 0, "")
	v.story.must("GetConfiguration", f.Error())
	e.index = f.Index()
	if applied := v.AppliedIndex(); e.index > applied {
		e.returns(fmt.Errorf("applied is %d", applied))
	}
	e.returns(nil)
	if addr, id := v.LeaderWithID(); id != "" {
		v.client.called("LeaderWithID", 0, string(id)).returns(differs(addressOf(id), addr))
	}
}

func addressOf(id raft.ServerID) raft.ServerAddress { return "at-" + raft.ServerAddress(id) }

// backup takes a snapshot and returns its data.
func (v *service) backup() []byte {
	var f raft.SnapshotFuture
	v.story.must("Snapshot", v.ask("Snapshot", "", func() raft.Future {
		f = v.Snapshot()
		return f
	}))
	_, data, err := f.Open()
	v.story.must("Open", err)
	defer data.Close()
	state, err := io.ReadAll(data)
	v.story.must("ReadAll", err)
	return state
}
