package health

import (
	"testing"
	"time"
)

func TestStall(t *testing.T) {
	var stall Stall
	for _, step := range []struct {
		second int
		about  string
		writes Writes
		counts bool
	}{
		{0, "an idle leader", Writes{Applied: 4, Last: 4, NoOp: 3}, false},
		{70, "an entry begins to wait", Writes{Applied: 4, Last: 7, NoOp: 3}, false},
		{75, "it is late", Writes{Applied: 4, Last: 7, NoOp: 3}, true},
		{75, "it was only slow", Writes{Applied: 5, Last: 7, NoOp: 3}, false},
		{100, "the next may be slow too", Writes{Applied: 5, Last: 7, NoOp: 3}, false},
		{105, "it takes too long", Writes{Applied: 5, Last: 7, NoOp: 3}, true},
		{106, "a write is applied", Writes{Applied: 6, Last: 7, NoOp: 3}, false},
		{107, "a failover under load", Writes{Applied: 6, Last: 7}, false},
		{200, "a follower hangs", Writes{Applied: 6, Last: 7}, false},
		{201, "it has no leader", Writes{Applied: 6, Last: 7, IsBlocked: true}, false},
		{202, "the same on a host", Writes{Applied: 6, Last: 7, IsBlocked: true, IsWitness: true}, true},
		{203, "it is elected", Writes{Applied: 6, Last: 8, NoOp: 8}, true},
		{204, "the no-op proves nothing", Writes{Applied: 8, Last: 8, NoOp: 8}, true},
		{219, "nobody writes", Writes{Applied: 8, Last: 8, NoOp: 8}, false},
		{220, "the first command", Writes{Applied: 8, Last: 9, NoOp: 8}, false},
		{221, "it costs the leadership", Writes{Applied: 8, Last: 9}, true},
		{250, "no leader", Writes{Applied: 9, Last: 9, IsBlocked: true}, false},
		{260, "a brief leader", Writes{Applied: 9, Last: 9}, false},
		{261, "it takes over", Writes{Applied: 9, Last: 10, NoOp: 10}, true},
		{300, "a leader refuses commands", Writes{Applied: 10, Last: 10, NoOp: 10, IsBlocked: true}, true},
		{400, "it applies a barrier", Writes{Applied: 11, Last: 11, NoOp: 10, IsBlocked: true}, true},
		{500, "it recovers", Writes{Applied: 12, Last: 12, NoOp: 10}, false},
		{600, "a new leader has entries to apply", Writes{Applied: 13, Last: 20, NoOp: 20}, false},
		{605, "it still replays its log", Writes{Applied: 15, Last: 21, NoOp: 20}, true},
		{606, "it applies a write", Writes{Applied: 21, Last: 21, NoOp: 20}, false},
	} {
		now := time.Unix(int64(step.second), 0)
		if stall.Observe(now, step.writes); stall.Counts(now, step.writes.Applied) != step.counts {
			t.Errorf("%s: the stall counts: %t", step.about, !step.counts)
		}
	}
}
