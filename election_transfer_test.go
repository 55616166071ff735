package raft

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// The target of each transfer is b.
func TestTransferRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		tr, call, isReleased := &transfer{stepInputs: in, logger: hclog.NewNullLogger()}, newFuture(), true
		var h handover
		origins := map[string]transferOrigin{"requested": byCaller, "unnamed": byPick, "yielding": byYield, "automatic": automatic}
		return common.and(phrases{
			"begin _": func(origin string) {
				call = newFuture()
				tr.begin(m.peer("b").server, origins[origin], call, time.Second)
			},
			"a caller names _":   func(id ServerID) bool { call = newFuture(); return tr.adopt(transferCall{id: &id, future: call}) },
			"a caller yields":    func() bool { return tr.adopt(transferCall{isYield: true, future: newFuture()}) },
			"promises are _":     func(state string) { isReleased = state == "released" },
			"announce in _":      func(round uint64) bool { return tr.announce(m, round) },
			"ask":                func() bool { return tr.advance(m, RPCHeader{}, func(*peer) bool { return isReleased }) != nil },
			"the RPC succeeds":   func() { tr.handleAnswer(timeoutNowAnsweredEvent{req: tr.timeoutNow}) },
			"the RPC fails":      func() { tr.handleAnswer(timeoutNowAnsweredEvent{tr.timeoutNow, errInjected}) },
			"an older RPC fails": func() { tr.handleAnswer(timeoutNowAnsweredEvent{new(TimeoutNowRequest), errInjected}) },
			"expire":             tr.expire,
			"step down":          func() time.Time { tr.leave(&h); return h.deadline },
			"refuses calls":      tr.refusesCalls,
			"offers to yield":    func() bool { return tr.offers()&YieldsLeadership != 0 },
			"call":               func() *future { return call },
		})
	}, []rule{
		{"the target is asked once, when it has the whole log",
			"begin requested; b stores 9; ask = false; b stores 10; ask = true; ask = false"},
		{"it is not asked during lease promises",
			"begin requested; b stores 10; promises are held; ask = false; promises are released; ask = true"},
		{"without priorities nothing is announced", "begin automatic; announce in 2 = false; offers to yield = false"},
		{"with priorities the target must first hear who has chosen it",
			`c has priority 1; b stores 10; begin automatic; announce in 2 = true;
			offers to yield = true; hear b; ask = false; hear b in round 2; ask = true`},
		{"a target that nobody has named may pass the leadership on if its FSM is behind",
			"b has condition replaying; begin unnamed; announce in 2 = true; offers to yield = true"},
		{"otherwise that target stays", "c has priority 1; begin unnamed; announce in 2 = true; offers to yield = false"},
		{"a named one stays in any case", "b has condition replaying; begin requested; announce in 2; offers to yield = false"},
		{"a caller's choice is not offered as a yield", "c has priority 1; begin requested; announce in 2; offers to yield = false"},
		{"only a caller's transfer refuses other calls",
			"refuses calls = false; begin automatic; refuses calls = false; a caller yields = true; refuses calls = true"},
		{"a caller adopts an automatic transfer to its target, with a new timeout",
			`begin automatic; wait 900ms; a caller names c = false; a caller names b = true;
			wait 900ms; expire; call = pending; wait 100ms; expire; call = timeout`},
		{"no caller adopts another caller's transfer", "a caller names b = false; begin yielding; a caller names b = false"},
		{"a transfer times out, and the leader goes on",
			"begin requested; wait 1s; expire; call = transfer timeout; refuses calls = false"},
		{"it fails if the target is removed", "begin requested; change to a,c; ask = false; call = was removed"},
		{"it fails only with its own RPC",
			"begin requested; b stores 10; ask; an older RPC fails; the RPC succeeds; call = pending; the RPC fails; call = injected"},
		{"it fails if the leader steps down before asking", "begin requested; step down = never; call = leadership lost"},
		{"afterwards the handover has an ElectionTimeout", "begin requested; b stores 10; ask; wait 900ms; step down = 1s; call = pending"},
	})
}

// The former leader has asked b to take over, and waits for a second.
func TestHandoverRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var h handover
		call := newFuture()
		h.begin("b", call, in.now.Add(time.Second))
		return phrases{
			"_ leads":           func(id ServerID) { h.observe(serverRef{id: id}) },
			"no leader yet":     func() { h.observe(serverRef{}) },
			"a nameless leader": func() { h.observe(serverRef{addr: "X"}) },
			"expire":            func() { h.expire(in.now) },
			"call":              func() *future { return call },
		}
	}, []rule{
		{"it succeeds once the target is known to lead", "no leader yet; call = pending; b leads; call = ok"},
		{"it fails if another server leads", "c leads; call = went to c instead of b"},
		{"a leader that sends no ID passes for the target", "a nameless leader; call = ok"},
		{"it times out", "wait 999ms; expire; call = pending; wait 1ms; expire; call = transfer timeout"},
	})
}
