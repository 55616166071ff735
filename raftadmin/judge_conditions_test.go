package raftadmin

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the reports in testdata/conditions")

// withCondition returns the answers of a cluster in which a server has the condition.
func withCondition(c health.Conditions) cluster {
	switch all := healthy(3).comparing(time.Hour); c {
	case health.CertificateExpires:
		return all.change(1, func(s *raft.Status) { s.Certificate = &raft.Certificate{Warning: "DETAIL"}; list(s, c) })
	case health.StatesDiffer:
		return all.compared("", "n1", "n2", "n3")
	case health.NoLeader:
		return all.leaderless()
	case health.NoMajority:
		return all.in(2, c, time.Minute)
	case health.TooOld:
		return all.versioned(2).change(1, func(s *raft.Status) { s.Version = 1; list(s, c) })
	case health.Removed:
		return append(all, healthy(4)[3]).change(4, func(s *raft.Status) { s.Role = raft.RoleRemoved; list(s, c) })
	case health.Down:
		return all.deadFor(1, time.Hour)
	case health.OtherCluster:
		return foreignDisk()
	}
	all, _ := alerting(c)
	for _, a := range all {
		for i := range a.status.Problems {
			a.status.Problems[i].Error = "DETAIL"
		}
	}
	if c == health.CatchingUp {
		all.replication(1, func(r *raft.Replication) { r.Behind = 5000 })
	}
	return all.comparing(time.Hour)
}

// The files in testdata/conditions show what an operator reads in each condition. DETAIL stands for
// a server's own words.
func TestReportOnEachCondition(t *testing.T) {
	for c := range (health.All &^ health.Preferences).Each() {
		var got strings.Builder
		r := judge(withCondition(c), now)
		must(t, r.Write(&got))
		fmt.Fprintf(&got, "\nexit status %d\n", r.ExitStatus())
		for _, s := range r.Servers {
			fmt.Fprintf(&got, "-restart %s: %s\n", s.ID, cmp.Or(s.RestartRefusal, "allowed"))
		}
		path := fmt.Sprintf("testdata/conditions/%v.txt", c)
		if *rewrite {
			must(t, os.WriteFile(path, []byte(got.String()), 0o644))
		}
		if want, err := os.ReadFile(path); got.String() != string(want) {
			t.Errorf("the report differs from %s (%v); -rewrite accepts it:\n%s", path, err, &got)
		}
	}
}

func TestOwnConditionsComeFromProblemsAlone(t *testing.T) {
	long := raft.Duration{Duration: time.Minute}
	s := &raft.Status{
		ID: "n1", Members: []raft.Member{{ID: "n1", Staging: true}},
		DisputedIndex: 7, WriteAge: long, WriteTime: long, RequiredVersion: 2, Diverged: true,
		Space: &raft.Space{Low: true, Full: true}, Certificate: &raft.Certificate{Error: "bad", Warning: "soon"},
	}
	for c := range health.All.Each() {
		s.Problems = nil
		list(s, c&^health.Preferences)
		if got := diagnoseOwnStatus(s); got.conditions() != c&^health.Preferences {
			t.Errorf("with the problem %v, the conditions are %v", c, got.conditions())
		}
	}
}

func TestFaultsThatAServerListsLateOrNever(t *testing.T) {
	for want, s := range map[health.Conditions]*raft.Status{
		health.DiskHangs: {WriteAge: raft.Duration{Duration: time.Second}},
		health.Removed:   {Role: raft.RoleRemoved},
	} {
		if got := diagnoseOwnStatus(s).conditions(); got != want {
			t.Errorf("the conditions are %v, want %v", got, want)
		}
	}
}

func TestServerThatWaitsToUndoARestoreIsNotWell(t *testing.T) {
	r := judge(healthy(3).change(1, func(s *raft.Status) { s.StoreError = "the restore has failed" }), now)
	if s := r.Find("n1"); r.Health != Degraded || s.Level != Bad || s.State != "the restore has failed" {
		t.Errorf("%s, and n1 is %s: %s", r.Health, s.Level, s.State)
	}
}
