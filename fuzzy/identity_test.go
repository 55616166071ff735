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
	histories = flag.Int("histories", 60, "how many histories of each kind TestIdentity plays; of groups it plays a fifth")
	kind      = flag.String("kind", "", "with -seed: the kind of history to play: strangers, groups, members, restores or hosts")
)

// TestIdentity plays short histories that test the cluster ID.
func TestIdentity(t *testing.T) {
	for _, name := range []string{"groups", "members", "strangers"} {
		t.Run(name, func(t *testing.T) { playKind(t, name, *histories/historyKinds[name].cost) })
	}
}

// playKind plays histories of one kind. It fails if any has a finding, and also if they have not gone through every event
// of their kind.
func playKind(t *testing.T, name string, wanted int) {
	missing := func(sum *total) []event {
		return filter(historyKinds[name].events, func(e event) bool { return sum.events[e] == 0 })
	}
	isEnough := func(sum *total) bool { // a run that lacks a rare event by chance goes on for a while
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

// TestHistorySeed plays the history that -kind and -seed name.
func TestHistorySeed(t *testing.T) {
	if _, ok := historyKinds[*kind]; !ok || *seed == 0 {
		t.Skip("plays again the one history that -kind and -seed name; TestIdentity and TestRestores play many")
	}
	var set historySettings
	if *nodeLogs {
		set.logger = hclog.New(&hclog.LoggerOptions{Output: os.Stdout, Level: hclog.Debug, TimeFormat: "04:05.000"})
	}
	if o := playHistory(t, *kind, *seed, set); len(o.Failures) > 0 {
		t.Errorf("%v\n%s", o.Failures, o.Story)
	}
}

// The histories notice servers that do without IDs, and a member whose ID has changed.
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
	} {
		t.Run(fmt.Sprintf("%s: %s", tt.kind, tt.property), func(t *testing.T) {
			const seeds = 200
			for seed := range uint64(seeds) {
				o := playHistory(t, tt.kind, seed+1, historySettings{sabotage: tt.sabotage})
				if slices.ContainsFunc(o.Failures, func(f failure) bool { return f.Property == tt.property }) {
					t.Logf("seed %d finds it", o.Seed)
					return
				}
			}
			t.Errorf("none of %d histories finds it", seeds)
		})
	}
}
