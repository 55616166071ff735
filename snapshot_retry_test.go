package raft

import (
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/protocol/progress"
)

// The leader's log ends at 20.
func TestPeerInstallRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var p peerInstall
		flags := map[string]Capabilities{"DiskLow": DiskLow, "DiskFull": DiskFull}
		return phrases{
			"send":                     func() { p.begin(new(outgoingSnapshot)) },
			"install _":                p.succeed,
			"fail after _":             func(took time.Duration) time.Duration { return p.fail(in.now, took, false) },
			"run out of space after _": func(took time.Duration) time.Duration { return p.fail(in.now, took, true) },
			"forgive":                  p.forgive,
			"heartbeat":                func() { p.hearHeartbeat(&AppendEntriesResponse{}) },
			"heartbeat that restores":  func() { p.hearHeartbeat(&AppendEntriesResponse{Capabilities: Restores}) },
			"heartbeat that asks":      func() { p.hearHeartbeat(&AppendEntriesResponse{NoRetryBackoff: true}) },
			"offer to resume":          func() { p.hearCapabilities(CountsArrived, true) },
			"acknowledge _":            func(match uint64) { p.hearAck(match, 20) },
			"expect a newer":           p.expectNewer,
			"waits if one is _":        func(state string) bool { return p.waitsForNewer(state == "coming") },
			"gains space without _":    func(flag string) bool { return p.hasGainedSpace(in.now, flags[flag]) },
			"awaits space":             func() bool { return p.awaitsSpace(&progress.Progress{State: progress.Installing}) },
			"restores if _":            func(state string) bool { return p.mayBeRestoring(state == "silent") },
			"probe":                    p.takeRestored,
			"_ is repeated":            p.isRepeated,
			"resumable":                func() bool { return p.outgoing.isCounted.Load() },
		}
	}, []rule{
		{"the pause doubles with each failure, until a success",
			"fail after 0s = 10ms; fail after 0s = 20ms; install 9; fail after 0s = 10ms"},
		{"a second failure pauses as long as it took, up to two minutes", "fail after 1m = 10ms; fail after 1m = 1m; fail after 1h = 2m"},
		{"a lack of space pauses so at once, up to ten minutes", "run out of space after 1m = 1m; run out of space after 1h = 10m"},
		{"a snapshot that was restored did fit",
			"heartbeat that restores; heartbeat; run out of space after 1m = 10ms; awaits space = false"},
		{"forgiving ends the backoff", "run out of space after 1m; forgive = true; forgive = false; fail after 1m = 10ms"},
		{"only the last failure shows a lack of space",
			"run out of space after 1s; awaits space = true; fail after 1s; awaits space = false"},
		{"a peer that only asks for a snapshot awaits no space", "run out of space after 1s; heartbeat that asks; awaits space = false"},
		{"nor does one that restores", "run out of space after 1s; heartbeat that restores; awaits space = false"},
		{"any cleared flag of the disk shows more space", "gains space without DiskFull = true; gains space without DiskLow = true"},
		{"room for commands is not room for a snapshot", "run out of space after 1s; wait 1m; gains space without DiskFull = false"},
		{"the cleanup of a transfer frees no new space",
			`run out of space after 1s; wait 4s; gains space without DiskLow = false; wait 1s;
			gains space without DiskLow = true; send; gains space without DiskLow = false`},
		{"a peer is probed once after its restore",
			"heartbeat; probe = false; heartbeat that restores; probe = false; heartbeat; probe = true; probe = false"},
		{"until that probe, a silent peer may be restoring",
			`restores if silent = false; heartbeat that restores; restores if heard = true;
			heartbeat; restores if heard = false; restores if silent = true`},
		{"a repeated snapshot is reported once",
			"install 9; acknowledge 9; 8 is repeated = false; 9 is repeated = true; 9 is repeated = false"},
		{"a snapshot that has helped may be sent again",
			"install 9; acknowledge 10; 9 is repeated = false; install 20; acknowledge 20; 20 is repeated = false"},
		{"an offer to resume holds for the running transfer and later ones",
			"send; resumable = false; offer to resume; resumable = true; install 9; send; resumable = true"},
		{"a transfer waits for a newer snapshot only while that is coming",
			"expect a newer; waits if one is coming = true; waits if one is over = false; waits if one is coming = false"},
	})
}
