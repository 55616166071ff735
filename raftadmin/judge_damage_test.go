package raftadmin

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
)

// The damaged server, n2, is sent to a new directory only if the others are known to have its data.
func TestAdviceOnDamage(t *testing.T) {
	const replace, hour = "keep its old directory, and start it on a new directory", time.Hour
	alone := func(s *raft.Status) { s.Members = s.Members[1:2] }
	for c := range damageConditions.Each() {
		for _, tt := range []struct {
			about   string
			cluster cluster
			step    string
		}{
			{"the others are well", healthy(3), replace},
			{"one of five is down", healthy(5).dead(1), replace},
			{"the only voter", healthy(2).change(2, alone)[1:], "raftctl restore"},
			{"two voters", healthy(2), "add voters"},
			{"two are damaged", healthy(3).in(1, health.FileDamaged, hour), "add voters"},
			{"one of three is down", healthy(3).dead(1), "when n1 is known to be well"},
			{"one has no state", healthy(3).in(1, health.NoState, hour), "when n1 is known to be well"},
			{"one is not compared", healthy(3).in(1, health.Uncompared, hour), "when n1 is known to be well"},
			{"one has diverged", healthy(5).compared("n1", "n2 n3 n4 n5", "n1"), "which state is right"},
			{"all states differ", healthy(3).compared("", "n1", "n2", "n3"), "which state is right"},
			{"it disputes", healthy(3).in(2, health.Disputing, hour), "which writes to keep"},
			{"no leader", healthy(3).leaderless(), "when a leader reports"},
		} {
			r := judge(tt.cluster.in(min(2, len(tt.cluster)), c, hour), now)
			got, isSafe := r.Find("n2").RestartRefusal, tt.step == replace
			if !strings.Contains(got, tt.step) || strings.Contains(got, "new directory") != isSafe || strings.Contains(got, "backup") == isSafe {
				t.Errorf("%v, %s: the refusal is %q, want the step %q", c, tt.about, got, tt.step)
			}
		}
	}
}

func TestAdviceOnALostSnapshot(t *testing.T) {
	loseSnapshot := func(s *raft.Status) {
		s.Problems = append(s.Problems, raft.Problem{Server: s.ID, Condition: health.FileDamaged.String(), Error: health.LostSnapshot})
	}
	for _, tt := range []struct {
		about      string
		cluster    cluster
		isReplaced bool
	}{
		{"the others are well", healthy(3), true},
		{"one of three is down", healthy(3).dead(1), true},
		{"it disputes", healthy(3).in(2, health.Disputing, time.Hour), false},
	} {
		r := judge(tt.cluster.change(2, loseSnapshot), now)
		got := r.Find("n2").RestartRefusal
		if !strings.Contains(got, "might not start again") || strings.Contains(got, "let it take a snapshot") != tt.isReplaced ||
			strings.Contains(got, "tries by itself") != tt.isReplaced {
			t.Errorf("%s: the refusal is %q", tt.about, got)
		}
	}
}

// Whichever file of n2 is damaged, the advice names raftctl backup only if n2 would deliver one.
func TestNoBackupIsAdvisedInVain(t *testing.T) {
	for _, damage := range []string{"a checksum is wrong", health.LostSnapshot, health.LostLogFile} {
		for _, tt := range []struct {
			about   string
			cluster cluster
			gives   bool
		}{
			{"one of three is down", healthy(3).dead(1), true},
			{"it has diverged", healthy(3).compared("n2", "n1 n3", "n2"), false},
			{"it disputes", healthy(3).in(2, health.Disputing, time.Hour), false},
			{"it has no state", healthy(3).dead(1).in(2, health.NoState, time.Hour), false},
			{"its FSM hangs", healthy(3).dead(1).in(2, health.FSMHangs, time.Hour), false},
			{"the quorum is lost", healthy(3).dead(1).dead(3).leaderless(), false},
		} {
			r := judge(tt.cluster.change(2, func(s *raft.Status) {
				s.Problems = append(s.Problems, raft.Problem{Server: s.ID, Condition: health.FileDamaged.String(), Error: damage})
			}), now)
			if got := r.Find("n2").RestartRefusal + strings.Join(r.Advice, " "); strings.Contains(got, "raftctl backup") != tt.gives {
				t.Errorf("%s, %s: the advice is %q", damage, tt.about, got)
			}
		}
	}
	// Failing snapshots prevent a backup too. With a lost log file, the advice first removes their cause.
	r := judge(healthy(3).dead(1).in(2, health.SnapshotsFail, time.Hour).in(2, health.FileDamaged, time.Hour), now)
	if got := strings.Join(r.Advice, " "); !strings.Contains(got, "take one on n3") {
		t.Errorf("the snapshots of n2 fail, and the advice is %q", got)
	}
}
