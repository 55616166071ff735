package disks

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// A store on a failing disk either has everything that it has acknowledged, or refuses to open.
// Once the disk is repaired, the store must open and have all acknowledged data.
func TestStores(t *testing.T) { runHistories(t, *runs, live) }

// For each kind of store on each file system, runHistories makes count calls to the function run.
// Each call tests one random sequence of operations and faults.
func runHistories(t *testing.T, count int, run func(t *testing.T, kind, system string, seed uint64, sum *tally)) {
	needRack(t)
	if count == 0 {
		need.Missing(t, "disks", errors.New("no histories: -runs sets those of stores, and -clusters those of clusters"))
	}
	for system, tool := range fileSystems {
		if system == "xfs" && !*xfs {
			t.Log("skipped xfs: failing disks can crash the kernel there; use -xfs on a machine that you can reboot")
			continue
		}
		for kind := range stores {
			t.Run(kind+"/"+system, func(t *testing.T) {
				need.Tools(t, tool[0])
				var sum tally
				for i := range count {
					seed := *seed + uint64(i)
					t.Run(fmt.Sprint(seed), func(t *testing.T) { run(t, kind, system, seed, &sum) })
				}
				t.Logf("%+v", sum)
			})
		}
	}
}

// A tally counts the calls and faults of a run, so that the log shows whether the run has
// exercised anything.
type tally struct{ Acknowledged, FailedCalls, Refusals, PowerCuts, Reboots, Kills int }

// live runs one random test of a store. It starts and ends the store's process ten times, while the
// disk fails at random.
func live(t *testing.T, kind, system string, seed uint64, sum *tally) {
	const lives = 10
	rng := rand.New(rand.NewPCG(seed, 0))
	m := newMachine(t, system, seed)
	h := newHistory(rng)
	for range lives {
		if rng.IntN(2) == 0 {
			m.tellDisk("Repair")
		}
		if h.done > 0 && rng.IntN(3) > 0 {
			m.tellDisk("Break")
		}
		if rng.IntN(5) == 0 {
			m.cutPowerAfter(1 + rng.IntN(100))
		}
		m.use(kind, h, sum)
		m.end(rng, sum)
	}
	m.tellDisk("Repair")
	m.reboot()
	m.use(kind, h, sum)
	sum.Acknowledged += h.done
	sum.FailedCalls += m.diskState().Failures
}

// use opens the store in a new process, checks its content, and makes random calls to it. A
// call may fail only if the disk has failed.
func (m *machine) use(kind string, h *history, sum *tally) {
	m.t.Helper()
	before := m.diskState().Failures
	p := m.start()
	var held Held
	err := p.call("Open", Where{Kind: kind, Dir: m.dir}, &held)
	if err == nil {
		if err := h.check(held); err != nil {
			m.t.Fatal("the store has opened without an error, but with the wrong content: ", err)
		}
		for actions := 1 + h.rng.IntN(40); actions > 0 && err == nil; actions-- {
			err = h.act(p)
		}
		if err != nil {
			_ = h.act(p) // makes one more call after the failure, as a real node might
		}
	}
	if err == nil {
		return
	}
	sum.Refusals++
	if m.diskState().Failures == before && m.canWrite() {
		m.t.Fatal("a call to the store has failed although the disk works: ", err)
	}
}

// end closes or kills the process, and sometimes also reboots the machine or cuts its power.
func (m *machine) end(rng *rand.Rand, sum *tally) {
	m.t.Helper()
	cut := m.diskState().PowerCut || rng.IntN(8) == 0
	if cut {
		m.tellDisk("CutPower")
	} else if rng.IntN(2) == 0 {
		_ = m.process.call("Close", none{}, nil)
	}
	m.kill()
	switch {
	case cut:
		sum.PowerCuts++
		m.reboot()
	case rng.IntN(3) == 0:
		sum.Reboots++
		m.reboot()
	default:
		sum.Kills++
	}
}
