package raft

import (
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/protocol/progress"
)

func TestPeerContactRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var c peerContact
		return phrases{
			"answer to _ in round _":     c.hear,
			"promise to _ for _":         c.hearPromise,
			"presume _":                  func(at time.Time) { c.presume(at, in.now) },
			"heartbeat of round _":       func(round uint64) bool { return c.hearHeartbeat(round, time.Millisecond) },
			"miss a heartbeat":           func() { c.missHeartbeat(in.now, time.Second) },
			"silent":                     c.isStillSilent,
			"contact, round, has answer": func() (time.Time, uint64, bool) { return c.at, c.round, c.hasAnswered },
			"heartbeat round":            func() uint64 { return c.heartbeatRound },
			"promise ends":               func() time.Time { return c.promiseEndsAt },
			"next heartbeat":             func() time.Time { return c.pausedUntil },
		}
	}, []rule{
		{"a late answer takes back neither contact nor round",
			"answer to -1s in round 5; answer to -3s in round 4; contact, round, has answer = -1s 5 true"},
		{"a late heartbeat does not take back its round", "heartbeat of round 5; heartbeat of round 4; heartbeat round = 5"},
		{"presumed contact confirms nothing, and never goes back", "presume -1s; presume -3s; contact, round, has answer = -1s 0 false"},
		{"presumed contact is never in the future", "presume 1s; contact, round, has answer = 0s 0 false"},
		{"a promise counts from the request, less a tenth for clock drift", "promise to -200ms for 1s; promise ends = 700ms"},
		{"a shorter promise does not end a longer one", "promise to 0s for 1s; promise to 0s for 100ms; promise ends = 900ms"},
		{"heartbeats pause for a quarter of the silence, up to a limit",
			"answer to -2s in round 1; miss a heartbeat; next heartbeat = 500ms; wait 1m; miss a heartbeat; next heartbeat = 1s"},
		{"a heartbeat ends the silence once, and the pause",
			"miss a heartbeat; heartbeat of round 1 = true; silent = false; next heartbeat = never; heartbeat of round 2 = false"},
		{"only a request sent since the failure ends the silence",
			"miss a heartbeat; answer to -1s in round 1; silent = true; answer to 0s in round 1; silent = false"},
		{"presumed contact ends no silence", "miss a heartbeat; presume 0s; silent = true"},
	})
}

func TestPeerSessionRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		s := &peerSession{replicator: &replicator{done: make(chan struct{})}, rpcsBeforePipeline: 1}
		var pr progress.Progress
		return phrases{
			"send entry _ of _ KiB":  func(index uint64, size int) { s.replicator.await(in.now, index); pr.Sent(1, size<<10, 0) },
			"read from the store":    func() { pr.Fetching = true },
			"acknowledge _":          func(index uint64) { s.hearAnswer(in.now, index, in.conf()); pr = progress.Progress{} },
			"dead if its log ends _": func(last uint64) bool { return s.detectDeath(&pr, in.now, last, time.Second) },
			"a deep pipeline works":  func() { s.replicator.depth.Store(maxDepth); s.pipelineWorks(ChecksCommit) },
			"the pipeline fails":     s.pipelineFails,
			"close idle":             s.closeIdle,
			"abort":                  s.abort,
			"fail":                   func() time.Time { s.backOff(in.now, 50*time.Millisecond); return s.retryAt },
			"succeed":                s.succeed,
			"takes extra":            func() bool { return s.takesExtra },
			"RPCs before a pipeline": func() int { return s.rpcsBeforePipeline },
		}
	}, []rule{
		{"the retry delay doubles up to its limit, until a success",
			"fail = 10ms; fail = 20ms; fail = 40ms; fail = 50ms; succeed; fail = 10ms"},
		{"each failed pipeline doubles the RPCs before the next, until one works",
			"the pipeline fails; the pipeline fails; RPCs before a pipeline = 4; a deep pipeline works; RPCs before a pipeline = 1"},
		{"extra requests outlast an idle session", "a deep pipeline works; close idle; takes extra = true"},
		{"extra requests do not outlast a failed session", "a deep pipeline works; abort; takes extra = false"},
		{"a connection is dead if a request has not arrived within the timeout",
			"send entry 5 of 0 KiB; wait 999ms; dead if its log ends 4 = false; wait 1ms; dead if its log ends 4 = true"},
		{"a slow disk is no dead connection", "send entry 5 of 0 KiB; wait 1m; dead if its log ends 5 = false"},
		{"a slow link gets a second for each 16 KiB",
			"send entry 5 of 32 KiB; wait 2.9s; dead if its log ends 4 = false; wait 100ms; dead if its log ends 4 = true"},
		{"an idle connection is not dead", "send entry 5 of 0 KiB; acknowledge 5; wait 1m; dead if its log ends 5 = false"},
		{"a closed connection is not dead", "send entry 5 of 0 KiB; abort; wait 1m; dead if its log ends 4 = false"},
		{"the leader's slow store is no dead connection",
			"send entry 5 of 0 KiB; read from the store; wait 1m; dead if its log ends 4 = false"},
		{"a reconnection doubles the timeout, until an answer is prompt",
			`send entry 5 of 0 KiB; wait 1s; dead if its log ends 4 = true; acknowledge 5; send entry 6 of 0 KiB; wait 1s; dead if its log ends 5 = false;
			send entry 6 of 0 KiB; acknowledge 6; send entry 7 of 0 KiB; wait 1s; dead if its log ends 6 = true`},
	})
}

// The peer has been sent the entries up to 10, and the commit index 2.
func TestCommitNoticeRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var n commitNotice
		pr := &progress.Progress{Next: 11, SentCommit: 2}
		return phrases{
			"a _ caller awaits _": func(where string, index uint64) { n.await(index, where == "distant", pr) },
			"tell _":              func(index uint64) { pr.SentCommit = index },
			"notify of _":         func(known uint64) bool { return n.schedule(in.now, pr.SentCommit, known, 50*time.Millisecond) },
			"due":                 func() time.Time { return n.dueAt },
		}
	}, []rule{
		{"a notice waits, but later commits do not postpone it",
			"notify of 3 = false; wait 49ms; notify of 4 = false; wait 1ms; notify of 5 = true"},
		{"entries that carry the commit index cancel the notice", "notify of 3; due = 50ms; tell 3; notify of 3 = false; due = never"},
		{"a notice goes at once if it serves a caller",
			"a near caller awaits 5; notify of 4 = false; notify of 5 = true; tell 5; notify of 6 = false"},
		{"a near peer is notified for its last caller only",
			"a near caller awaits 7; a near caller awaits 5; notify of 5 = false; notify of 7 = true"},
		{"a distant peer is notified for each caller",
			"a distant caller awaits 5; a distant caller awaits 7; notify of 4 = false; notify of 5 = true; tell 5; notify of 6 = false"},
		{"unsent entries share a notice", "a distant caller awaits 11; a distant caller awaits 12; notify of 11 = false"},
	})
}
