package fuzzy

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

var (
	histories = flag.Int("histories", 30, "how many histories of each kind TestIdentity runs; the kind groups gets a fifth as many")
	kind      = flag.String("kind", "", "with -seed: the kind of history to play: strangers, groups, members, memory, refounded, twins, restores or hosts")
)

// TestIdentity runs short random scenarios (histories) that test how servers handle cluster IDs,
// and machines that share a server ID.
func TestIdentity(t *testing.T) {
	for _, name := range []string{"groups", "members", "memory", "refounded", "strangers", "twins"} {
		t.Run(name, func(t *testing.T) { playKind(t, name, *histories/historyKinds[name].cost) })
	}
}

// playKind runs random scenarios (histories) of the named kind. The test fails if a scenario finds
// a violation. The test also fails if an event that these scenarios are meant to cover never
// occurs.
func playKind(t *testing.T, name string, wanted int) {
	missing := func(sum *total) []event {
		return filter(historyKinds[name].events, func(e event) bool { return sum.events[e] == 0 })
	}
	isEnough := func(sum *total) bool { // the run is extended if a rare event has not occurred yet
		return sum.seeds >= wanted && (len(missing(sum)) == 0 || len(sum.failed) > 0 || sum.seeds >= wanted+1000)
	}
	before := childrenCPU()
	sum := playAll(t, name, filepath.Join(*failures, name), isEnough, func(sum *total) {
		t.Logf("%d histories, %d failed", sum.seeds, len(sum.failed))
	})
	t.Logf("%d histories, %v of virtual time, %v of CPU; failed: %v",
		sum.seeds, sum.virtual.Round(time.Second), (childrenCPU() - before).Round(time.Millisecond), sum.failed)
	for _, e := range slices.Sorted(maps.Keys(sum.events)) {
		t.Logf("%8d %s", sum.events[e], e)
	}
	if events := missing(sum); len(events) > 0 {
		t.Errorf("no history had these events: %q", events)
	}
}

// TestHistorySeed replays the one random scenario that the flags -kind and -seed select.
func TestHistorySeed(t *testing.T) {
	if _, ok := historyKinds[*kind]; !ok || *seed == 0 {
		t.Skip("needs -kind and -seed, to replay one history; TestIdentity and TestRestores run many")
	}
	var set historySettings
	if *nodeLogs {
		set.logger = hclog.New(&hclog.LoggerOptions{Output: os.Stdout, Level: hclog.Debug, TimeFormat: "04:05.000"})
	}
	if o := playHistory(t, *kind, *seed, set); len(o.Failures) > 0 {
		t.Errorf("%v\n%s", o.Failures, o.Story)
	}
}

// The random scenarios detect three deliberately injected faults: servers that run with
// ClusterIDDisabled, a member whose stored cluster ID has changed, and a voter in memory that
// does not start over when it is left behind.
func TestIdentityFinds(t *testing.T) {
	for _, tt := range []struct {
		kind     string
		sabotage sabotage
		property string
	}{
		{"strangers", withoutIDs, foreignAnswer},
		{"strangers", withoutIDs, foreignCommand},
		{"strangers", mutatedIDs, refusedMember},
		{"groups", withoutIDs, foreignCommand},
		{"members", mutatedIDs, refusedMember},
		{"memory", wrappedStores, unsettled},
	} {
		t.Run(fmt.Sprintf("%s: %s", tt.kind, tt.property), func(t *testing.T) {
			const seeds = 200
			for seed := range uint64(seeds) {
				o := playHistory(t, tt.kind, seed+1, historySettings{sabotage: tt.sabotage})
				if slices.ContainsFunc(o.Failures, func(f failure) bool { return f.Property == tt.property }) {
					t.Logf("seed %d detects the planted fault", o.Seed)
					return
				}
			}
			t.Errorf("none of %d histories detects the planted fault", seeds)
		})
	}
}
