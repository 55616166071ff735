package disks

import (
	"fmt"
	"math/rand/v2"
	"os/exec"
	"testing"
)

// Whatever the disk does: a store has all that it has acknowledged, or it does not open, which is right for as long as the disk
// fails. On a disk that works again it has everything.
func TestStores(t *testing.T) { runHistories(t, *runs, live) }

// runHistories runs count random histories for each kind of store on each file system.
func runHistories(t *testing.T, count int, run func(t *testing.T, kind, system string, seed uint64, sum *tally)) {
	for system, tool := range fileSystems {
		if system == "xfs" && !*xfs {
			t.Log("skipped xfs: failing disks can crash the kernel there; use -xfs on a machine that you can reboot")
			continue
		}
		for kind := range stores {
			t.Run(kind+"/"+system, func(t *testing.T) {
				if _, err := exec.LookPath(tool[0]); err != nil {
					t.Skip(err)
				}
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

// A tally counts what happened, as a test in which nothing does is worth nothing.
type tally struct{ Acknowledged, FailedCalls, Refusals, PowerCuts, Reboots, Kills int }

// live takes a store through some lives, with a disk that fails now and then.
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

// use starts a process with the store, compares what that has, and goes on with it for a while. Whatever is refused must have
// to do with a disk that fails.
func (m *machine) use(kind string, h *history, sum *tally) {
	m.t.Helper()
	before := m.diskState().Failures
	p := m.start()
	var held Held
	err := p.call("Open", Where{Kind: kind, Dir: m.dir}, &held)
	if err == nil {
		if err := h.check(held); err != nil {
			m.t.Fatal("the store is wrong, and does not say so: ", err)
		}
		for actions := 1 + h.rng.IntN(40); actions > 0 && err == nil; actions-- {
			err = h.act(p)
		}
		if err != nil {
			_ = h.act(p) // goes on, as a node may
		}
	}
	if err == nil {
		return
	}
	sum.Refusals++
	if m.diskState().Failures == before && m.canWrite() {
		m.t.Fatal("the store refuses, and the disk works: ", err)
	}
}

// end ends the process, and at times the machine.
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
