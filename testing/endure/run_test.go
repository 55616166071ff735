package endure_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file has the cluster of a run, and lets time pass under load.

// run is one history of a cluster, in virtual time. One goroutine drives it.
type run struct {
	*testing.T
	row

	network *simnet.Network
	servers []*server
	faulty  *server // the victim
	fault   *fault
	clients clients
	meter   meter
}

func (r *run) step(what string) {
	r.Helper()
	r.Log(time.Now().UTC().Format(time.TimeOnly), what)
}

func (r *run) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// tick proposes one command to the leader, if there is one, and lets an interval pass.
func (r *run) tick() {
	if s := r.leader(); s != nil {
		r.clients.send(s.Raft, r.commandSize())
	}
	synctest.Sleep(interval)
	r.measureIfDue()
}

// await keeps up the load until check returns nil, and fails the run at the deadline.
func (r *run) await(what string, since time.Time, within time.Duration, check func() error) {
	r.Helper()
	for err := check(); err != nil; err = check() {
		if time.Since(since) >= within {
			r.Fatalf("%s: not within %v: %v", what, within, err)
		}
		r.tick()
	}
	r.step(fmt.Sprintf("%s: after %v", what, time.Since(since).Round(time.Second)))
}

// awaitWrite waits until a command succeeds that is proposed from now on.
func (r *run) awaitWrite(what string) {
	r.Helper()
	before := r.clients.progress()
	r.await(what, time.Now(), writesWithin, func() error {
		if r.clients.progress().hasSuccessSince(before) {
			return nil
		}
		return r.describeLeader()
	})
}

func (r *run) describeLeader() error {
	s := r.leader()
	if s == nil {
		return errors.New("there is no leader")
	}
	status := s.Raft.Status()
	return fmt.Errorf("%s leads, has applied entry %d of %d, and reports %+v", s.ID, status.AppliedIndex, status.LastIndex, status.Problems)
}

// leader returns the server that leads in the highest term, or nil.
func (r *run) leader() (leader *server) {
	for _, s := range r.servers {
		if s.Raft != nil && s.Raft.State() == raft.Leader && (leader == nil || s.Raft.CurrentTerm() > leader.Raft.CurrentTerm()) {
			leader = s
		}
	}
	return leader
}

func (r *run) awaitLeader() *server {
	r.Helper()
	r.await("a leader", time.Now(), writesWithin, func() error {
		if r.leader() == nil {
			return r.describeLeader()
		}
		return nil
	})
	return r.leader()
}

// votersBut returns the voters other than the given servers.
func (r *run) votersBut(but ...*server) []*server {
	return slices.DeleteFunc(slices.Clone(r.servers), func(s *server) bool { return !s.isVoter() || slices.Contains(but, s) })
}

// each joins the errors of a check of all servers.
func (r *run) each(check func(*server) error) func() error {
	return func() (err error) {
		for _, s := range r.servers {
			err = errors.Join(err, check(s))
		}
		return err
	}
}

func (r *run) addServer(id string) *server {
	s := &server{setup: r.setup, network: r.network, files: simdisk.NewSparse(r.diskSize(id)), records: newRecords(), beforeRestore: func() {}}
	s.ID = id
	if r.setup == ownLog {
		s.dir = r.TempDir()
	}
	r.servers = append(r.servers, s)
	return s
}

func (r *run) finish() {
	r.fault.end()
	for _, s := range r.servers {
		if s.Shutdown != nil {
			s.kill()
		}
	}
	time.Sleep(time.Hour) // lets the connections time out
	r.reportPeaks()
}
