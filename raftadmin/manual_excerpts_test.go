package raftadmin

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/excerpt"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file compares the outputs on the pages about disks, disasters and hosts with real ones.

// checkExcerpts runs the steps of a guide, and calls prepare before each. It repeats an inline
// command until the output matches, because those only read, and may have to wait for the cluster.
func (s *site) checkExcerpts(page string, prepare func(excerpt.Step)) {
	s.t.Helper()
	for _, step := range excerpt.Steps(readManual(s.t, "guides/"+page)) {
		if needsDeployment.MatchString(step.Command) {
			continue
		}
		prepare(step)
		command := step.Command
		if step.IsInline {
			command += " || true"
		}
		deadline := time.Now().Add(time.Minute)
		for now := range time.Tick(50 * time.Millisecond) {
			s.run(s.t, s.dir, "exec 3>&1 >output 2>&1; trap 'cat output >&3' EXIT\n"+command)
			output, err := os.ReadFile(filepath.Join(s.dir, "output"))
			must(s.t, err)
			if err = step.Check(string(output)); err == nil {
				break
			} else if !step.IsInline || now.After(deadline) {
				s.t.Fatalf("%s: %v", page, err)
			}
		}
	}
}

func (s *site) installRaftctl() { s.run(s.t, "..", "go install ./cmd/raftctl\n") }

func TestExcerptsForOneCluster(t *testing.T) {
	need.Slow(t)
	needTools(t, "bash", "curl")
	t.Parallel()
	s := newSite(t, true)
	s.installRaftctl()
	lose := func(id string) {
		must(t, errors.Join(s.systemctl("stop", id), os.RemoveAll(filepath.Join(s.dir, id, "myservice"))))
	}
	s.awaitHealth()
	s.propose("kept")
	s.run(t, s.dir, "raftctl backup $backup $(url_of n1)\n") // also gives n1 a snapshot
	for _, page := range []string{"troubleshooting.md", "damaged-files.md"} {
		s.checkExcerpts(page, func(excerpt.Step) {})
	}
	s.checkExcerpts("disks.md", func(step excerpt.Step) {
		switch {
		case step.IsInline:
			lose("n3")
		case strings.Contains(step.Command, "raftctl transfer"):
			must(t, s.systemctl("start", "n3"))
			s.awaitHealth()
		}
	})
	lose("n2")
	lose("n3")
	s.checkExcerpts("lost-quorum.md", func(excerpt.Step) {})
}

func TestExcerptOfAComparison(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s := newHostSite(t, map[string][]string{"a": firstThree}, func(s *hostSite) {
		s.wrap = func(_, _ string, mock *rafttest.MockFSM) raft.FSM { return &guardedFSM{FSM: mock} }
	})
	s.await("compare -group a @n1", 0)
	must(t, excerpt.Steps(readManual(t, "guides/divergence.md"))[0].Check(s.expect("compare -group a @n1", 0)))
}

func TestExcerptsForHosts(t *testing.T) {
	need.Slow(t)
	needTools(t, "bash", "curl")
	t.Parallel()
	s := newHostSite(t, map[string][]string{"a": firstThree, "b": firstThree}, func(s *hostSite) { s.setUpTLS(s.handlers) })
	s.installRaftctl()
	s.checkExcerpts("hosts.md", func(step excerpt.Step) {
		switch command := step.Command; {
		case strings.Contains(command, "ssh $server systemctl start"):
			s.awaitWell()
			s.lose("n3")
		case strings.Contains(command, "raftctl remove $server"):
			s.awaitWell()
		case strings.Contains(command, "ssh $survivor systemctl stop"):
			s.lose("n2", "n3")
		case strings.Contains(command, "raftctl backup"):
			must(t, errors.Join(s.start("n2"), s.start("n3")))
			s.awaitWell()
		}
	})
}
