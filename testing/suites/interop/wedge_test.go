package main

import (
	"errors"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

func TestWedged(t *testing.T) {
	const send = "goroutine 7 [select]:\ngithub.com/hashicorp/raft.(*netPipeline).AppendEntries(0x1)\n" +
		"github.com/hashicorp/raft.(*Raft).pipelineSend(0x1)\n"
	const wait = "goroutine 8 [select]:\ngithub.com/hashicorp/raft.(*Raft).pipelineReplicate(0x1)\n"
	for _, tt := range []struct {
		name, stacks string
		want         bool
	}{
		{"sends", send + "\n" + wait, true},
		{"waits", wait + "\n" + wait, false},
		{"two that are not one", "raft.(*netPipeline).AppendEntries(\n\nraft.(*Raft).pipelineSend(", false},
	} {
		if got := wedged(tt.stacks); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestHangingStopIsExcusedOnlyForBlockedPipeline(t *testing.T) {
	hang := errors.New("did not end")
	for stacks, want := range map[string]error{
		"raft.(*netPipeline).AppendEntries( raft.(*Raft).pipelineSend(": nil,
		"raft.(*Raft).runFSM(": hang,
	} {
		p := &process{id: "a"}
		p.LogPath = filepath.Join(t.TempDir(), "log")
		cmd := exec.Command("bash", "-c", `trap 'echo "$0" >&2; exit 2' QUIT; echo; while :; do read -t 0.05; done`, stacks)
		ready, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := p.Start(p.id, cmd); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(p.Current().Kill)
		if _, err := ready.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		if got := p.endIfWedged(hang); !errors.Is(got, want) {
			t.Errorf("with the stacks %q: %v, want %v", stacks, got, want)
		}
	}
}

// The stall detector never reports a leader that runs this library. It reports a hashicorp/raft
// leader only if a follower stays in contact with that leader but receives no entry for
// stallPatience.
func TestStall(t *testing.T) {
	for _, tt := range []struct {
		name    string
		library string
		moves   bool // the follower makes progress
		want    bool
	}{
		{"ours", ours, false, false},
		{"peer", peerPrefix + "1.0.0", false, true},
		{"peer, slow", peerPrefix + "1.0.0", true, false},
	} {
		lead, follower := &process{id: "a", lib: library{name: tt.library}}, &process{id: "b"}
		for _, p := range []*process{lead, follower} {
			p.LogPath = filepath.Join(t.TempDir(), "log")
			if err := p.Start(p.id, exec.Command("cat")); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(p.Current().Kill)
		}
		c := &cluster{procs: []*process{lead, follower}}
		c.Monitor = child.NewMonitor[*process, seen](c.members, c.describe, fresh, recovery)
		c.Record(lead, seen{ID: "a", Leader: "a", Commit: 9, Run: lead.Current()})
		c.Record(follower, seen{ID: "b", Leader: "a", Last: 5, Run: follower.Current()})
		var s stall
		if s.see(c, lead) {
			t.Errorf("%s: suspected at once", tt.name)
		}
		for p, l := range s.behind {
			s.behind[p] = lack{l.run, l.last, l.since.Add(-stallPatience - time.Second)}
		}
		if tt.moves {
			c.Record(follower, seen{ID: "b", Leader: "a", Last: 6, Run: follower.Current()})
		}
		if got := s.see(c, lead); got != tt.want {
			t.Errorf("%s: %v, want %v", tt.name, got, tt.want)
		}
	}
}
