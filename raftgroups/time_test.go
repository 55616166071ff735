package raftgroups

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// Votes, entries and snapshots all get through if each dial takes longer than Silence.
func TestSlowNameServer(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.lookUp = 2 * silence
		c.config.Tune = func(_ string, conf *raft.Config) { conf.TrailingLogs = 0 }
		group := c.found(1, abc...)[0]
		leader, followers := c.roles(group)
		c.kill(followers[0])
		c.write(leader, time.Minute, group)
		must(c, c.hosts[leader].Node(group).Snapshot().Error())
		c.start(followers[0])
		c.await("snapshot", 2*time.Minute, func() bool { return c.hosts[followers[0]].fsms[group].Load() == 2 })
	})
}

func TestHealthyFoundingAndJoinLogNoWarning(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.config.Logger = slog.New(logHook(func(r slog.Record) {
			if r.Level >= slog.LevelWarn && c.Context().Err() == nil {
				r.Attrs(func(a slog.Attr) bool { r.Message += " " + a.String(); return true })
				c.Error(r.Message)
			}
		}))
		c.start("a", "b", "c", "d")
		groups := c.found(8, abc...)
		for _, group := range groups[:4] {
			c.open("d", group, "a", "b", "c", "d")
		}
		for _, group := range groups[4:] {
			_, err := c.hosts["d"].Join(group, new(counter), abc...)
			must(c, err)
		}
		for _, group := range groups[4:] {
			must(c, c.hosts["d"].WaitJoined(c.Context(), group))
		}
		c.write("d", time.Minute, groups...)
		time.Sleep(time.Minute)
	})
}

// A node's routine warnings are logged at level Info instead. The same messages are still logged as
// warnings if their attributes show a real problem.
func TestOnlyRoutineIsLowered(t *testing.T) {
	const notTakenIn = "this server has no state, and no cluster has taken it in"
	for _, c := range []struct{ message, key, routine, wrong string }{
		{"heartbeat timeout reached, starting election", "last-leader-id", "", "a"},
		{"failed to get previous log", "last-index", "0", "7"},
		{"appendEntries rejected, sending older logs", "last-of-peer", "0", "7"},
		{"failed to appendEntries to", "error", notTakenIn, "connection refused"},
		{"failed to heartbeat to", "error", notTakenIn, "connection refused"},
		{"rejecting vote request since our last term is greater", "leader-id", "a", "b"},
	} {
		var levels []slog.Level
		logger := slog.New(limitedHandler{logHook(func(r slog.Record) { levels = append(levels, r.Level) }), new(repeatLimiter)})
		logger.Warn(c.message, c.key, c.routine, "candidate-id", "a")
		logger.Warn(c.message, c.key, c.wrong, "candidate-id", "a")
		if !slices.Equal(levels, []slog.Level{slog.LevelInfo, slog.LevelWarn}) {
			t.Errorf("%s: %v", c.message, levels)
		}
	}
}
