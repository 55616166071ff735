package raft

import (
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
)

// The leader has just been elected, and 10 is committed. Its peers have stored that, and answer
// every heartbeat.
func TestAutoTransferRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		var own health.Conditions
		a := &autoTransfer{stepInputs: in, members: m, writer: new(writer), succession: new(succession), electedAt: in.now}
		a.ownDrawbacks = func() health.Conditions { return own }
		for _, p := range m.peers {
			p.progress.Match, p.watchesDisk = 10, true
		}
		toFitter := func(u unfitness) func() *peer { return func() *peer { return a.toFitter(u, 10) } }
		return common.and(phrases{
			"wait _": func(d time.Duration) {
				for end := in.now.Add(d); in.now.Before(end); {
					in.now = in.now.Add(50 * time.Millisecond)
					for _, p := range m.peers {
						p.contact.hear(in.now, 1)
						p.contact.hearHeartbeat(1, 0)
						m.trackCatchUp(p, true)
					}
				}
			},
			"write": func() {
				m.log.last.index++
				a.writer.inFlightBatch, a.writer.since = &batch{entries: []*Log{{Index: m.log.last.index}}}, in.now
			},
			"the write ends": func() { a.writer.inFlightBatch = nil },
			"overtaken by _": func(some Configuration) {
				for _, s := range some.Servers {
					m.peer(s.ID).progress.Match, m.peer(s.ID).overtookAt = m.log.last.index, in.now
				}
			},
			"next test":           a.nextTestAt,
			"test":                func() bool { a.testFollowers(true); return a.probeIndex > 0 },
			"target and timeout":  a.fromStalledDisk,
			"own drawback _":      func(name string) { own = health.Named(name) },
			"_ ignores its disk":  func(id ServerID) { m.peer(id).watchesDisk = false },
			"fitter":              toFitter(unfitness{}),
			"fitter for space":    toFitter(unfitness{lacksSpace: true}),
			"fitter if stateless": toFitter(unfitness{hasNoState: true}),
			"fitter if stuck":     toFitter(unfitness{isStuck: true}),
			"fitter for backlog":  toFitter(unfitness{isStuck: true, hasBacklog: true}),
			"fitter for both":     toFitter(unfitness{isStuck: true, lacksSpace: true}),
			"own drawback too _":  func(name string) { own |= health.Named(name) },
			"_ reports its FSM":   func(id ServerID) { m.peer(id).install.canResume = true },
			"fitter if diverged":  toFitter(unfitness{isDiverged: true}),
			"pauses":              func() (time.Time, time.Time) { return a.succession.forFitness.until, a.succession.urgentAt },
			"a caller has chosen": func() { a.isChosen = true },
			"wants to balance":    a.wantsToBalance,
			"by priority":         func() *peer { return a.byPriority(10, func() bool { return true }) },
			"by priority, denied": func() *peer { return a.byPriority(10, func() bool { return false }) },
		})
	}, []rule{
		{"followers are tested once a write stalls, and again at twice its age",
			"next test = never; write; next test = 300ms; wait 400ms; test; next test = 400ms"},
		{"a majority without the leader must be faster",
			"write; overtaken by b; wait 300ms; test = false; overtaken by c; wait 300ms; test = true"},
		{"they must have taken at most half as long", "write; wait 200ms; overtaken by b,c; wait 100ms; test = false"},
		{"they must be able to vote", "write; overtaken by b,c; c has condition lost_log; wait 300ms; test = false"},
		{"if a target does not campaign, the next is tried",
			`write; overtaken by b,c; wait 300ms; test; target and timeout = b 300ms;
			target and timeout = c 300ms; target and timeout = none 0s`},
		{"each stalled write tries the best target first",
			`write; overtaken by b,c; wait 300ms; test; target and timeout = b 300ms; write;
			overtaken by b,c; wait 300ms; test; target and timeout = b 300ms`},
		{"the followers must store the rest of the log too",
			`write; overtaken by b,c; append; wait 300ms; test; overtaken by b;
			target and timeout = none 0s; overtaken by c; target and timeout = b 300ms`},
		{"they have half of the write's age for that",
			"write; overtaken by b,c; wait 300ms; test; wait 200ms; target and timeout = none 0s"},
		{"a write that ends needs no transfer", "write; overtaken by b,c; wait 300ms; test; the write ends; target and timeout = none 0s"},

		{"a fitter voter must have kept up for a while",
			"own drawback avoids_leadership; b ignores its disk; wait 500ms; fitter = none; wait 1s; fitter = b; pauses = 1m never"},
		{"its drawbacks must be strictly smaller",
			`b has condition disk_stalled; c has condition disk_low; wait 2s; own drawback disk_stalled;
			fitter = none; own drawback disk_low; fitter = b`},
		{"a replay alone moves no leadership", "own drawback replaying; wait 2s; fitter = none"},
		{"a lagging leader that wants to yield accepts a lagging voter, after ever longer pauses",
			`own drawback replaying; own drawback too avoids_leadership; b has condition replaying; c has condition replaying;
			wait 2s; fitter = b; wait 59s; fitter = none; wait 1s; fitter = b; wait 119s; fitter = none; wait 1s; fitter = b`},
		{"a stalled disk does not wait for that pause",
			`own drawback replaying; own drawback too disk_stalled; b has condition replaying; c has condition replaying;
			wait 2s; fitter = b; fitter = b`},
		{"a leader that is behind and has another drawback accepts a voter that is only behind",
			`own drawback replaying; b has condition replaying; c has condition replaying; b reports its FSM; wait 2s;
			fitter for backlog = none; own drawback too avoids_leadership; wait 2s; fitter for backlog = b`},
		{"a stuck leader needs a successor that reports on its FSM",
			"own drawback fsm_hangs; c reports its FSM; wait 2s; fitter if stuck = c"},
		{"a backlog that lasts a minute needs no such report",
			"own drawback replaying; wait 59s; fitter for backlog = none; wait 1s; fitter if stuck = none; fitter for backlog = b"},
		{"a leader with a backlog tries every ten election timeouts",
			"own drawback replaying; b reports its FSM; wait 2s; fitter for backlog = b; pauses = never 10s"},
		{"a stuck leader takes the risk that its successor lacks space too",
			"own drawback fsm_hangs; b reports its FSM; b ignores its disk; wait 2s; fitter for both = b"},
		{"a lack of space needs a successor that watches its disk",
			"own drawback disk_low; b ignores its disk; wait 2s; fitter for space = c"},
		{"only a leader without a state yields to a full disk",
			`b has condition disk_full; c has condition diverged; own drawback no_state;
			wait 2s; fitter = none; fitter if stateless = b; pauses = never 2s`},
		{"a diverged leader tries every ten election timeouts",
			"own drawback diverged; wait 2s; fitter if diverged = b; pauses = never 10s"},

		{"a new leader ignores priorities for ten heartbeat timeouts",
			"b has priority 1; wait 9s; wants to balance = false; wait 1s; wants to balance = true"},
		{"an equal priority moves nothing",
			"b has priority 0; wait 10s; wants to balance = false; by priority = none; c has priority 1; wants to balance = true"},
		{"only a voter that can serve outranks the leader",
			"members a,b,c-; b has priority 1; b has condition no_leader; c has priority 1; wait 10s; wants to balance = false"},
		{"a priority does not override a caller", "a caller has chosen; b has priority 1; wait 10s; wants to balance = false"},
		{"a priority does not outweigh a drawback", "b has priority 1; b has condition disk_stalled; wait 10s; wants to balance = false"},
		{"the highest priority wins, and begins a pause of its own",
			"b has priority 1; c has priority 2; wait 10s; by priority = c; wants to balance = false; pauses = never never"},
		{"its holder must have kept up, and have all committed entries",
			"b has priority 1; c has priority 2; wait 500ms; by priority = none; wait 2s; c stores 9; by priority = b"},
		{"a denied transfer begins no pause", "b has priority 1; wait 10s; by priority, denied = none; wants to balance = true"},
	})
}

func TestSuccessionRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var s succession
		return phrases{
			"yield":                func() time.Time { s.forFitness.begin(in.now); return s.forFitness.until },
			"hear a heartbeat":     func() { s.hearHeartbeat(0) },
			"hear an announcement": func() { s.hearHeartbeat(YieldsLeadership) },
			"take over in _":       s.takeOver,
			"paused until":         func() time.Time { return s.forFitness.until },
			"chosen in":            func() uint64 { return s.chosenInTerm },
		}
	}, []rule{
		{"the pause doubles while successors soon lose the leadership", "yield = 1m; wait 1m; yield = 2m; wait 3m; yield = 4m"},
		{"it starts over after a successor that lasted", "yield; wait 1m; yield = 2m; wait 4m; yield = 1m"},
		{"an unannounced transfer is a caller's choice", "yield; take over in 5; chosen in = 5; paused until = 1m"},
		{"an announced transfer ends the pause", "yield; hear an announcement; take over in 5; chosen in = 0; paused until = never"},
		{"only the last heartbeat announces", "hear an announcement; hear a heartbeat; take over in 5; chosen in = 5"},
	})
}
