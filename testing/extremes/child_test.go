// Package extremes gives each setting and each argument the values that people write for "off",
// "never" or "unlimited", or when they forget a unit. Such a value must work, or be refused by its
// name. It must never make a server spin, or crash in the background. The tests find the fields and
// the methods by reflection, so they cover new ones.
package extremes

import (
	"fmt"
	"math"
	"os"
	"os/exec"
	"runtime/metrics"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// extremes are the values for every number. In an unsigned one, -1 is the largest.
var extremes = []int64{0, -1, 1, 500, math.MaxInt32, int64(100 * 365 * 24 * time.Hour), 1 << 62, math.MaxInt64}

// A trial is a history in virtual time. It has a process of its own, because it may crash, and a
// busy loop there can take all memory.
type trial struct {
	name string
	run  func(*testing.T)
}

const (
	trialVariable = "RAFT_TEST_TRIAL"

	// An ordinary trial needs a few percent of the time, and a tenth of the memory.
	maxTime   = time.Minute
	maxMemory = 512 << 20
)

// runTrials runs each trial as a subtest of t, in a child process.
func runTrials(t *testing.T, trials []trial) {
	need.Slow(t)
	race.Skip(t)
	test, chosen := t.Name(), os.Getenv(trialVariable)
	for _, trial := range trials {
		switch chosen {
		case trial.name:
			go limitMemory()
			synctest.Test(t, trial.run)
		case "":
			t.Run(trial.name, func(t *testing.T) {
				t.Parallel()
				cmd := exec.Command(os.Args[0], "-test.run=^"+test+"$", "-test.timeout="+maxTime.String())
				cmd.Env = append(os.Environ(), trialVariable+"="+trial.name, "GOMAXPROCS=1")
				if output, err := cmd.CombinedOutput(); err != nil {
					t.Errorf("%v\n%.4000s", err, output)
				}
			})
		}
	}
}

func limitMemory() {
	used := []metrics.Sample{{Name: "/memory/classes/total:bytes"}}
	for range time.Tick(20 * time.Millisecond) {
		if metrics.Read(used); used[0].Value.Uint64() > maxMemory {
			panic(fmt.Sprintf("the trial has taken %d MiB", used[0].Value.Uint64()>>20))
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
