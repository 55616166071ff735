package raft

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

// These fields have no timed work, and never need a heartbeat to take a step.
const (
	passiveInNode = `environment api note window sharesEntries requests mu sleeper state cluster
		termLimit indexLimit log configs space commitment campaign preVoteUsers leaderLost
		capabilitiesHeardIn committedChanges committedFutures receiving userRestoring storedSnapshots
		snapshotLog shutdownAtIndex hasWarnedInRole unmarked`
	passiveInLeadership = `node leaderTerm termStart voters pinnedAt futures backlog overload`
)

func TestEveryFieldHasItsMechanism(t *testing.T) {
	checkFields(t, nodeMechanisms[:], passiveInNode)
	checkFields(t, leaderMechanisms[:], passiveInLeadership)
}

func checkFields[T any](t *testing.T, table []mechanism[T], passive string) {
	owner, listed := reflect.TypeFor[T](), strings.Fields(passive)
	for _, m := range table {
		listed = append(listed, m.fields...)
	}
	for _, name := range listed {
		if _, ok := owner.FieldByName(name); !ok {
			t.Errorf("%v has no field %s", owner, name)
		}
	}
	for i := range owner.NumField() {
		if name := owner.Field(i).Name; !slices.Contains(listed, name) {
			t.Errorf("%v.%s is in no table: give it a row in raft_mechanisms.go if it has timed work, or can need an ordinary "+
				"heartbeat, and otherwise list it as passive", owner, name)
		}
	}
}

// A new field of AppendEntriesRequest must be judged too: a follower that answers a heartbeat
// between two steps acts on none of its fields.
func TestHeartbeatWithNewsTakesAStep(t *testing.T) {
	news := map[string]func(*AppendEntriesRequest){
		"RPCHeader":       func(r *AppendEntriesRequest) { r.ID = []byte("n3") },
		"Term":            func(r *AppendEntriesRequest) { r.Term++ },
		"Lease":           func(r *AppendEntriesRequest) { r.Lease = true },
		"Capabilities":    func(r *AppendEntriesRequest) { r.Capabilities |= YieldsLeadership },
		"RequiredVersion": func(r *AppendEntriesRequest) { r.RequiredVersion++ },
		"ProposedVersion": func(r *AppendEntriesRequest) { r.ProposedVersion++ },
	}
	// isHeartbeat, checkCluster and the sender's address cover these fields. No heartbeat has a
	// Recall.
	checkedBefore := strings.Fields("Leader PrevLogEntry PrevLogTerm Entries LeaderCommitIndex Cluster Recall")
	s := staged(t, "cluster 3")
	l, follower := s.node("n1").raft.leading, s.node("n2").raft
	if !follower.changesNothing(l.heartbeatFor(l.peer("n2"))) {
		t.Fatal("a routine heartbeat takes a step")
	}
	for _, field := range reflect.VisibleFields(reflect.TypeFor[AppendEntriesRequest]()) {
		req := l.heartbeatFor(l.peer("n2"))
		switch change := news[field.Name]; {
		case len(field.Index) > 1 || slices.Contains(checkedBefore, field.Name):
		case change == nil:
			t.Errorf("no case says whether %s in a heartbeat needs a step", field.Name)
		default:
			if change(req); follower.changesNothing(req) {
				t.Errorf("a heartbeat with news in %s takes no step", field.Name)
			}
		}
	}
}
