package rafttest

import (
	"cmp"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file starts, watches and ends the servers of a simulation.

// boot creates, bootstraps and starts the initial servers of a simulation.
func (s *simulation) boot(t *testing.T) {
	s.startsOld = s.opts.Upgrade != nil
	s.cluster = MakeClusterCustom(t, &MakeClusterOpts{
		Peers:     s.opts.Nodes,
		Bootstrap: true,
		Conf:      raft.DefaultConfig(),
		// A nonzero seed gives the servers the same names in every run.
		Seed:            cmp.Or(s.opts.Seed, 1),
		Network:         s.net,
		MakeDisk:        s.makeDisk,
		MakeFSMFunc:     s.makeFSM,
		Configure:       s.configure,
		LongstopTimeout: time.Minute,
	})
	var all []*simServer
	s.all.Store(&all)
	for _, n := range s.cluster.Nodes() {
		s.adopt(n).spare = false
	}
}

// adopt registers a server with the simulation after its first start.
func (s *simulation) adopt(n *Node) *simServer {
	sv := &simServer{Node: n, spare: true, isOld: s.startsOld}
	all := append(s.servers()[:len(s.servers()):len(s.servers())], sv)
	s.all.Store(&all)
	s.begun(sv)
	return sv
}

func (s *simulation) newServer() *simServer {
	s.startsOld = s.opts.Upgrade != nil && !s.healed.Load() && s.rng.IntN(2) == 0
	sv := s.adopt(s.cluster.AddNode())
	s.tracef("new server %s", sv.ID())
	return sv
}

func (s *simulation) makeDisk(id raft.ServerID) (*Disk, error) {
	stores, err := s.opts.MakeStores(id)
	if err != nil {
		return nil, err
	}
	logs := countTruncations(stores.Logs, func() { s.counts.add(&s.counts.n.Truncations) })
	disk := NewDisk(logs, stores.Stable, stores.Snapshots, s.rng.Uint64())
	disk.SetLatency(s.plan.sync/2, s.plan.sync)
	s.disks = append(s.disks, disk)
	return disk, nil
}

func (s *simulation) makeFSM() raft.FSM {
	newFSM := s.opts.NewFSM
	if s.startsOld {
		newFSM = s.opts.Upgrade.OldFSM
	}
	fsm := newSimFSM(newFSM(), s.journal, &s.counts)
	base := fsm.(interface{ base() *simFSM }).base()
	base.isOld = s.startsOld
	s.fsms = append(s.fsms, base)
	return fsm
}

// begun is called when a server has just started. It makes the server available to clients,
// registers an observer that counts the server's election wins, counts the start, and calls
// Hooks.Started.
func (s *simulation) begun(sv *simServer) {
	life := &life{sv.Raft(), sv.FSM().(interface{ base() *simFSM }).base()}
	life.fsm.begin(sv.ID())
	life.raft.RegisterObserver(raft.NewObserver(nil, false, s.observe))
	sv.life.Store(life)
	s.countExchange(sv.last, life.fsm)
	sv.last = life.fsm
	s.counts.add(&s.counts.n.Starts)
	if s.opts.Hooks.Started != nil {
		s.hooked("start", s.opts.Hooks.Started(sv.ID(), life.raft))
	}
}

// observe is an observer filter that counts each time a server becomes leader. It lets no
// observation through.
func (s *simulation) observe(o *raft.Observation) bool {
	if o.Data == raft.Leader {
		s.counts.add(&s.counts.n.Elections)
	}
	return false
}

// start starts a server that is down. After an error it schedules another attempt.
func (s *simulation) start(sv *simServer) {
	if sv.life.Load() != nil || sv.lost {
		return
	}
	s.startsOld = sv.isOld
	s.setVersion(sv.conf)
	err := sv.Start()
	s.tracef("start %s: %v", sv.ID(), err)
	if sv.isOld && errors.Is(err, raft.ErrOldVersion) {
		s.counts.add(&s.counts.n.RefusedRollbacks)
		s.install(sv, false)
	}
	if err != nil {
		s.startIn(sv, s.plan.heartbeat)
		return
	}
	s.begun(sv)
}

func (s *simulation) startIn(sv *simServer, d time.Duration) { s.In(d, func() { s.start(sv) }) }

// stop shuts a server down.
func (s *simulation) stop(sv *simServer) {
	if s.over(sv) {
		s.tracef("stop %s: %v", sv.ID(), sv.Stop())
	}
}

// crash crashes a server, as a power failure would.
func (s *simulation) crash(sv *simServer) {
	if s.over(sv) {
		s.tracef("crash %s", sv.ID())
		sv.Crash()
	}
}

// over marks a server as down, so that clients stop calling it, and reports whether it was running.
func (s *simulation) over(sv *simServer) bool {
	life := sv.life.Swap(nil)
	if life == nil {
		return false
	}
	life.fsm.changeTroubles(func(t *fsmTrouble) { *t = fsmTrouble{} })
	sv.paused = false
	return true
}

// wipe stops a server and gives it an empty disk.
func (s *simulation) wipe(sv *simServer) {
	s.stop(sv)
	sv.Wipe()
}

// look periodically calls Hooks.Looked for each running server. Like a supervisor, it restarts
// servers that have shut themselves down.
func (s *simulation) look() {
	s.In(s.plan.heartbeat/4, s.look)
	for _, sv := range s.servers() {
		life := sv.life.Load()
		if life == nil {
			continue
		}
		if s.opts.Hooks.Looked != nil {
			s.hooked("look", s.opts.Hooks.Looked(sv.ID(), life.raft))
		}
		if life.raft.State() == raft.Shutdown {
			s.stopped(sv, life)
		}
	}
}

func (s *simulation) stopped(sv *simServer, life *life) {
	reason := life.raft.Stats()["store_error"]
	s.tracef("%s has stopped by itself: %s", sv.ID(), cmp.Or(reason, "it was removed"))
	if reason != "" {
		s.counts.add(&s.counts.n.Stops)
	}
	s.stop(sv)
	if !sv.spare {
		s.startIn(sv, s.while())
	}
}

// report builds the Report of a finished simulation: its faults, client calls, committed commands
// and counters.
func (s *simulation) report() *Report {
	r := &Report{Seed: s.opts.Seed, Virtual: s.took, SimulateCounts: s.counts.n, Schedule: s.schedule, Unchanged: s.isUnchanged}
	r.History, r.Committed = s.history.Operations(), s.journal.commands()
	r.Network = s.net.Counts()
	for _, d := range s.disks {
		r.Disk.add(d.Counts())
	}
	r.Via = map[string]int{}
	for i := range r.History {
		op := &r.History[i]
		if op.Kind == Write {
			r.Writes.count(op.Outcome)
			continue
		}
		r.Reads.count(op.Outcome)
		if op.Outcome == Done {
			r.Via[op.Via]++
		}
	}
	return r
}
