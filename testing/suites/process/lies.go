package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// lies returns the attacks that send well-formed messages while posing as the leader. Without TLS
// the nodes cannot tell these messages from the leader's own, and obey them.
func lies() []attack {
	return []attack{
		{"lie: the leader's snapshot", (*stranger).sendOldStateAsNew},
		{"lie: the leader's next entry", (*stranger).sendEntry},
		{"lie: a dead leader's heartbeats", (*stranger).sendHeartbeats},
	}
}

// sendOldStateAsNew sends the followers an old snapshot, labelled with a high index.
func (s *stranger) sendOldStateAsNew(ctx context.Context) error {
	var state []byte
	err := s.c.Await(ctx, "there is a snapshot", func() bool {
		all, _ := filepath.Glob(filepath.Join(s.c.nodes[0].disk.dir, "snapshots", "*-*-*[0-9]", "state.bin"))
		if len(all) > 0 {
			state, _ = os.ReadFile(all[0])
		}
		return len(state) > 0
	})
	if err != nil {
		return err
	}
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	for _, n := range now.followers {
		s.tell(ctx, n, append(now.snapshotHeader(int64(len(state))), state...))
	}
	return nil
}

// whileLeaderIsSilent suspends the leader, waits for a fresh status from each follower, and
// calls f.
func (s *stranger) whileLeaderIsSilent(ctx context.Context, f func(scene)) (err error) {
	now, err := s.scene(ctx)
	if err != nil {
		return err
	}
	if err := now.lead.Pause(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, now.lead.Resume()) }()
	stopped := time.Now()
	err = s.c.Await(ctx, fmt.Sprintf("the followers have reported their status since %s was suspended", now.lead.id), func() bool {
		for _, n := range now.followers {
			if seen, _ := s.c.Last(n); seen.At.Before(stopped) {
				return false
			}
		}
		return true
	})
	if err == nil {
		f(now)
	}
	return err
}

// sendEntry sends one follower an entry that the leader does not have.
func (s *stranger) sendEntry(ctx context.Context) error {
	return s.whileLeaderIsSilent(ctx, func(now scene) {
		victim := now.victim()
		has, _ := s.c.Last(victim)
		// The service's encoding of a put.
		const command = "\x01\x03lie" + "a value that nobody wrote"
		s.tell(ctx, victim, encode(appendEntries, now.lead.identity(), fields{"Term": has.Term,
			"PrevLogEntry": has.Last, "PrevLogTerm": has.Term, "LeaderCommitIndex": has.Last + 1,
			"Entries": []fields{{"Index": has.Last + 1, "Term": has.Term, "Data": command}}}))
	})
}

// sendHeartbeats keeps followers from electing another leader for some time.
func (s *stranger) sendHeartbeats(ctx context.Context) error {
	return s.whileLeaderIsSilent(ctx, func(now scene) {
		const pause = electionTimeout / 10
		for range 30 {
			for _, n := range now.followers {
				s.tell(ctx, n, heartbeat(now.lead.identity(), now.Term))
			}
			child.Sleep(ctx, pause)
		}
	})
}
