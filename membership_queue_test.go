package raft

import (
	"errors"
	"fmt"
	"testing"
	"time"
)

func TestChangeQueueRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		q, calls := &changeQueue{stepInputs: in}, map[string]*membershipCall{}
		submit := func(name string, timeout time.Duration) {
			calls[name] = &membershipCall{future: newLogFuture(Log{}), timeout: timeout}
			q.submit(calls[name])
		}
		return phrases{
			"ElectionTimeout is _": func(d time.Duration) { in.stepConfig.ElectionTimeout = d },
			"submit _":             func(name string) { submit(name, 0) },
			"submit _ for _":       submit,
			"probe _":              func(name string) bool { return calls[name].beginProbe(in) },
			"_ is suitable":        func(name string) { calls[name].hearProbe(in.now, askedEvent{}, false) },
			"_ is unadmitted":      func(name string) { calls[name].hearProbe(in.now, askedEvent{err: errNoVote}, false) },
			"_ is foreign":         func(name string) { calls[name].hearProbe(in.now, askedEvent{err: errInjected}, true) },
			"expire":               func() { q.expire(func() string { return "blocked" }) },
			"refuse":               func() { q.refuse(errInjected) },
			"deadline":             q.deadline,
			"call _":               func(name string) *future { return &calls[name].future.future },
			"objection to _":       func(name string) error { return calls[name].unsuitableErr },
		}
	}, []rule{
		{"a change waits ten election timeouts by default", "ElectionTimeout is 3s; submit x; deadline = 30s"},
		{"that is at least ten seconds", "ElectionTimeout is 100ms; submit x; deadline = 10s"},
		{"each change expires by its own timeout",
			"submit x; submit y for 2s; deadline = 2s; wait 2s; expire; call y = timed out; call x = pending; deadline = 8s"},
		{"the default timeout says what has blocked the change",
			"submit x; wait 10s; expire; call x = timed out enqueuing operation: blocked"},
		{"a refusal empties the queue", "submit x; submit y; refuse; call x = injected; call y = injected; deadline = never"},
		{"one probe holds a change for a LeaderLeaseTimeout",
			"submit x; probe x = true; deadline = 500ms; wait 500ms; probe x = false; deadline = 9.5s"},
		{"a probe takes at most half of the time left", "submit x for 400ms; probe x; deadline = 200ms"},
		{"an answer ends the hold", "submit x; probe x; x is suitable; deadline = 10s; objection to x = ok"},
		{"an unadmitted server is unsuitable", "submit x; probe x; x is unadmitted; deadline = 10s; objection to x = call AddServer"},
		{"a server of another cluster is unsuitable, and stays held",
			"submit x; probe x; x is foreign; deadline = 500ms; objection to x = refuses this leader"},
	})
}

func TestClassifyRefusal(t *testing.T) {
	remote := func(err error) error { return errors.New("rpc: " + err.Error()) } // only the text arrives
	for _, tt := range []struct {
		name string
		err  error
		want refusalKind
	}{
		{"a success is no refusal", nil, noRefusal},
		{"a failed connection is no refusal", errors.New("connection refused"), noRefusal},
		{"an old hashicorp/raft does not know the request", errors.New("unexpected command"), knowsNoPreVote},
		{"a hangup is the sender's own finding", fmt.Errorf("pre-vote: %w", errHangsUpOnPreVote), hangsUpOnPreVote},
		{"a server that awaits its admission has no vote", remote(errNoVote), hasNoVote},
		{"another cluster ID means another cluster", remote(errOtherCluster("B", 2, "a", 4)), isOfOtherCluster},
		{"so does a separate recovery", remote(errApartUntilAdded(2)), isOfOtherCluster},
	} {
		if got := classifyRefusal(tt.err); got != tt.want {
			t.Errorf("%s: %v is of kind %d, want %d", tt.name, tt.err, got, tt.want)
		}
	}
}
