package raft

import (
	"testing"

	"github.com/hashicorp/raft/internal/node/snapio"
	"github.com/hashicorp/raft/internal/protocol/health"
)

// The leader's log ends at 1000. "heartbeat at 5" returns the conditions of a peer whose log ends
// at 5.
func TestPeerHealthRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		p, log := &peer{contact: peerContact{hasAnswered: true}}, &raftLog{last: entryID{1000, 1}}
		return phrases{
			"heartbeat at _": func(last uint64) health.Conditions {
				p.progress.Match = last
				p.health.hearHeartbeat(&AppendEntriesResponse{LastLog: last}, in.now, false)
				p.health.judge(in, &p.progress, &p.install, log, 0)
				return p.conditions()
			},
			"acknowledge with a full disk": func() health.Conditions { p.health.hearFullDisk(DiskFull); return p.conditions() },
			"fail":                         func() { p.health.fail(in.now, in.conf()) },
			"run out of space":             func() { p.install.fail(in.now, 0, true) },
			"come back":                    func() { p.health.answersAgain(in.now, in.conf()) },
			"take entries":                 p.health.clearFailures,
			"compact to _":                 func(index uint64) { log.lastCompacted.index = index; p.progress.Install() },
			"queue a snapshot":             func() { p.install.begin(&outgoingSnapshot{sent: in.now}) },
			"send _ bytes": func(count int64) {
				p.install.outgoing.data.Store(&outgoingData{Counter: snapio.NewCounter(nil)})
				p.install.outgoing.data.Load().SetCount(count)
			},
			"restore":   func() { p.install.hearHeartbeat(&AppendEntriesResponse{Capabilities: Restores}) },
			"uncertain": func() bool { return p.isHealthUncertain(in.now) },
		}
	}, []rule{
		{"a lack of progress alone is only lag", "heartbeat at 5 = none; wait 1h; heartbeat at 5 = catching_up; heartbeat at 1000 = none"},
		{"a peer takes no entries ten seconds after its first failure",
			"fail; wait 9s; fail; heartbeat at 5 = none; wait 1s; heartbeat at 5 = no_entries"},
		{"a peer that needs no entries does not fail", "fail; wait 10s; heartbeat at 1000 = none"},
		{"failures during an absence do not count", "fail; wait 10s; come back; heartbeat at 5 = none"},
		{"a restore excuses failures", "fail; wait 10s; restore; heartbeat at 5 = none"},
		{"so does a transfer that waits for its turn", "fail; wait 10s; queue a snapshot; heartbeat at 5 = none"},
		{"so does a transfer while it advances",
			"fail; queue a snapshot; wait 10s; send 9 bytes; heartbeat at 5 = none; wait 10s; heartbeat at 5 = no_entries, catching_up"},
		{"the first bytes of a transfer prove nothing", "fail; wait 10s; queue a snapshot; send 9 bytes; heartbeat at 5 = no_entries"},
		{"a snapshot is too large once it keeps failing for space",
			`compact to 100; run out of space; fail; heartbeat at 5 = none; wait 10s;
			heartbeat at 5 = snapshot_too_large, no_entries, catching_up`},
		{"a disk is full until a heartbeat says otherwise", "acknowledge with a full disk = disk_full; heartbeat at 1000 = none"},
		{"a peer loops if it needs another snapshot after the first, until it has caught up",
			`compact to 100; heartbeat at 5; wait 5s; heartbeat at 5 = catching_up; compact to 200; heartbeat at 5 = catching_up;
			heartbeat at 100 = snapshot_loop, catching_up; heartbeat at 1000 = none`},
		{"a snapshot that has sufficed is no loop",
			"compact to 100; heartbeat at 5; wait 5s; heartbeat at 5; heartbeat at 100 = catching_up"},
		{"a long absence explains the second snapshot",
			"compact to 100; heartbeat at 5; wait 5s; heartbeat at 5; wait 5s; come back; compact to 200; heartbeat at 100 = catching_up"},
		{"a failing peer is in doubt until it takes entries",
			"uncertain = false; fail; wait 1h; uncertain = true; take entries; uncertain = false"},
		{"a peer that is back is in doubt for ten seconds", "come back; wait 9s; uncertain = true; wait 1s; uncertain = false"},
		{"a peer that gets a snapshot owes no acknowledgement", "fail; queue a snapshot; uncertain = false"},
	})
}
