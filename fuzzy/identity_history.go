package fuzzy

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
)

// A history is a short random scenario that tests cluster IDs or restores. This file has the code
// that all histories share. It runs a history's random steps, and records what happens.

const (
	// electionTimeout is also the heartbeat timeout and the lease of every server in a history.
	electionTimeout = time.Second

	// settleTimeout is how long a cluster without faults may take to reach the state that a test
	// waits for.
	settleTimeout = 90 * electionTimeout
)

// These constants name the violations that a history can report.
const (
	foreignCommand = "an FSM has applied another cluster's command"
	foreignAnswer  = "a server has taken part in another cluster"
	lostWrite      = "an acknowledged write is lost"
	refusedMember  = "a member is refused"
	unsettled      = "a cluster does not settle"
	failedCall     = "a call has failed"
	unwantedVote   = "a read replica has got a vote by itself"
)

// event is something that can happen in a history, such as a crash. Each historyKind lists events
// that must occur at least once in a test run, or the test fails.
type event string

// historyKind is a family of histories, one for each seed.
type historyKind struct {
	play   func(t *testing.T, seed uint64, set historySettings) outcome
	events []event

	// cost is the run time relative to the cheapest kind. The number of histories to run is divided
	// by it.
	cost int
}

var historyKinds = map[string]historyKind{
	"strangers": {inBubble(playStrangers), strangerEvents, 1},
	"groups":    {inBubble(playGroups), groupEvents, 5},
	"members":   {inBubble(playMembers), memberEvents, 1},
	"refounded": {inBubble(playRefounded), refoundedEvents, 1},
	"twins":     {inBubble(playTwins), twinEvents, 1},
	"restores":  {inBubble(playRestores), restoreEvents, 1},
	"health":    {playHealth, healthEvents(), 1},
	"hosts":     {playHosts, hostEvents(), 1},
}

// sabotage is a bug that a test deliberately adds to a history, to prove that the checks detect it.
type sabotage int

const (
	noSabotage    sabotage = iota
	withoutIDs             // every server has ClusterIDDisabled
	mutatedIDs             // a restart changes the cluster ID on a server's disk
	wrappedStores          // servers in memory hide their InmemStore, so it counts as durable
)

// historySettings are the options that the seed does not determine. The zero value is valid.
type historySettings struct {
	sabotage sabotage
	logger   hclog.Logger // receives the servers' logs
}

// history is one run of a random scenario, with one seed. A single goroutine runs the scenario's
// steps, and any goroutine may record events and failures.
type history struct {
	historySettings
	rng   *rand.Rand // used only by the goroutine that runs the steps
	began time.Time
	calls sync.WaitGroup // the calls that run concurrently with the steps

	mu       sync.Mutex
	story    strings.Builder
	events   map[event]int
	failures []failure
	commands int // the number of commands that have been proposed
}

// playHistory plays one seed in virtual time.
func playHistory(t *testing.T, kind string, seed uint64, set historySettings) outcome {
	return historyKinds[kind].play(t, seed, set)
}

// inBubble wraps play, a function that runs the steps of a history. The returned function runs play
// for one seed inside a synctest bubble, that is, in virtual time.
func inBubble(play func(*history)) func(*testing.T, uint64, historySettings) outcome {
	return func(t *testing.T, seed uint64, set historySettings) outcome { return playSteps(t, play, seed, set) }
}

func playSteps(t *testing.T, play func(*history), seed uint64, set historySettings) outcome {
	o := outcome{Seed: seed}
	if set.logger == nil {
		set.logger = hclog.NewNullLogger()
	}
	synctest.Test(t, func(*testing.T) {
		h := &history{historySettings: set, rng: rand.New(rand.NewPCG(seed, 38)), began: time.Now(), events: map[event]int{}}
		play(h)
		h.calls.Wait()
		o.Virtual = time.Since(h.began)
		time.Sleep(time.Hour) // let the messages and connections of stopped servers time out
		if o.Events, o.Failures = h.events, h.failures; len(o.Failures) > 0 {
			o.Story = h.story.String()
		}
	})
	return o
}

// configure applies the settings that the servers of all histories share.
func (h *history) configure(conf *raft.Config) {
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = electionTimeout, electionTimeout, electionTimeout
	conf.TrailingLogs, conf.ShutdownOnRemove, conf.NoLegacyTelemetry = 1, false, true
	conf.ClusterIDDisabled = h.sabotage == withoutIDs
}

// tell adds a line to the story, which is the trace that is printed after a failure.
func (h *history) tell(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	fmt.Fprintf(&h.story, "%8.3f %s\n", time.Since(h.began).Seconds(), fmt.Sprintf(format, args...))
}

// count counts an event without adding it to the trace. It is for events that are too frequent to
// print.
func (h *history) count(e event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events[e]++
}

// note counts an event and adds it to the trace. subjects are the servers or clusters that the
// event concerns.
func (h *history) note(e event, subjects ...any) {
	h.count(e)
	h.tell("%s: %v", e, subjects)
}

// fail records that a property was violated. Only the first violation of each property is kept.
func (h *history) fail(property, format string, args ...any) {
	f := failure{property, fmt.Sprintf(format, args...)}
	h.mu.Lock()
	isFirst := !slices.ContainsFunc(h.failures, func(old failure) bool { return old.Property == property })
	if isFirst {
		h.failures = append(h.failures, f)
	}
	h.mu.Unlock()
	if isFirst {
		h.tell("FAILED: %s: %s", f.Property, f.Detail)
	}
}

// succeeds reports whether err is nil. It is for calls that must not fail, so any error is recorded
// as a failure of the history.
func (h *history) succeeds(err error, call string, subject any) bool {
	if err != nil {
		h.fail(failedCall, "%s of %v: %v", call, subject, err)
	}
	return err == nil
}

func (h *history) hasFailed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.failures) > 0
}

// await polls the function obstacle until it returns nil, and then returns true. If the history
// fails or settleTimeout passes first, await returns false.
func (h *history) await(obstacle func() error) bool {
	for deadline := time.Now().Add(settleTimeout); !h.hasFailed(); time.Sleep(electionTimeout / 5) {
		err := obstacle()
		if err == nil {
			return true
		}
		if time.Now().After(deadline) {
			h.fail(unsettled, "after %v: %v", settleTimeout, err)
		}
	}
	return false
}

// pauses lists the possible delays between two steps. They range from zero, through part of a round
// trip and a few round trips, to the length of a whole election.
var pauses = []time.Duration{0, 3 * time.Millisecond, 30 * time.Millisecond, electionTimeout / 3, 2 * electionTimeout}

// takeSteps runs n functions, each chosen at random from steps, and stops early if the history
// fails. After each step, takeSteps calls the callback "between" and then sleeps for a random time.
func (h *history) takeSteps(n int, between func(), steps ...func()) {
	for ; n > 0 && !h.hasFailed(); n-- {
		pick(h, steps)()
		between()
		time.Sleep(pick(h, pauses))
	}
}

func (h *history) oneIn(n int) bool { return h.rng.IntN(n) == 0 }

func pick[T any](h *history, from []T) T { return from[h.rng.IntN(len(from))] }

// filter returns a new slice with the elements that keep accepts.
func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(x T) bool { return !keep(x) })
}
