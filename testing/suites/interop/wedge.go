package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// A hashicorp/raft leader can stop replicating to a server for good. After one failed response, the
// leader no longer reads responses from the pipeline. The pipeline fills up, and the sending
// goroutine blocks for ever. Heartbeats continue, so no election happens. The test tolerates a
// stuck leader if its goroutine stacks show this bug. Any other leader that stops replicating fails
// the run, whatever its library.

// stallPatience is how long a follower may receive heartbeats but no entries before its leader is
// suspected of being stuck. It exceeds hashicorp/raft's longest backoff between retries.
const stallPatience = 15 * time.Second

// stall detects a hashicorp/raft leader that has stopped replicating to a follower. The zero
// value is ready to use.
type stall struct {
	leader *process
	behind map[*process]lack
	found  bool
}

// lack describes a follower that is in contact with its leader but is missing committed entries.
type lack struct {
	run   *child.Child
	last  uint64    // the follower's last index
	since time.Time // when the follower was first seen at that index
}

// see checks the latest statuses, and reports whether the leader has stalled.
func (s *stall) see(c *cluster, lead *process) bool {
	if lead != s.leader || !lead.library().peer() {
		*s = stall{leader: lead, behind: map[*process]lack{}}
	}
	l, _ := c.Last(lead)
	for _, p := range c.members() {
		f, up := c.Last(p)
		if !lead.library().peer() || p == lead || !up || f.Leader != lead.id || f.Last >= l.Commit {
			delete(s.behind, p)
			continue
		}
		if old := s.behind[p]; old.run != f.Run || old.last != f.Last {
			s.behind[p] = lack{f.Run, f.Last, time.Now()}
		}
		s.found = s.found || time.Since(s.behind[p].since) > stallPatience
	}
	return s.found
}

// cure kills a leader that seems stuck, and starts it again. It returns an error unless the
// leader's stacks show the known bug.
func (n *nemesis) cure(ctx context.Context, p *process) error {
	stacks, err := p.quit()
	if err != nil {
		return err
	}
	if !wedged(stacks) {
		return fmt.Errorf("%s (%s) has stopped replicating, but not because of a blocked pipeline; see %s\n%s",
			p.id, p.library().name, p.LogPath, n.c.describe())
	}
	n.c.count(func(s *stats) { s.wedged++; s.kills++ })
	if _, err := n.c.AwaitLeader(ctx, p); err != nil {
		return err
	}
	return p.start()
}

// endIfWedged ends a hashicorp/raft process whose Shutdown hangs. Shutdown waits for a blocked
// goroutine for ever, even long after that leadership has ended. If the stacks show another cause,
// endIfWedged returns hang.
func (p *process) endIfWedged(hang error) error {
	if stacks, err := p.quit(); err != nil || !wedged(stacks) {
		return errors.Join(hang, err)
	}
	return nil
}

// wedged reports whether a dump of all goroutines shows a hashicorp/raft goroutine that is
// blocked sending to a pipeline.
func wedged(stacks string) bool {
	for g := range strings.SplitSeq(stacks, "\n\n") {
		if strings.Contains(g, "raft.(*netPipeline).AppendEntries(") && strings.Contains(g, "raft.(*Raft).pipelineSend(") {
			return true
		}
	}
	return false
}

// quit ends the process and returns the stacks of all its goroutines.
func (p *process) quit() (string, error) {
	before := p.LogSize()
	if err := p.Stop(syscall.SIGQUIT, 2); err != nil {
		return "", err
	}
	return p.LogSince(before)
}
