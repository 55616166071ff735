package rafttest

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// wedgedFSM is an FSM that calls the function in the field third when it gets its third command.
// Tests supply a function that hangs or panics.
type wedgedFSM struct {
	sumFSM
	commands int
	third    func()
}

func (f *wedgedFSM) Apply(e *raft.Log) any {
	if f.commands++; f.commands == 3 {
		f.third()
	}
	return f.sumFSM.Apply(e)
}

// A simulation that hangs, fails or panics always prints its seed. If the process survives, the
// simulation also prints its schedule of faults. The simulations run in a child process, because
// such failures end the test or the process.
func TestSimulateAlwaysNamesItsSeed(t *testing.T) {
	const key = "RAFTTEST_SIMULATE_SEED"
	if os.Getenv(key) == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^TestSimulateAlwaysNamesItsSeed$", "-test.v")
		cmd.Env = append(os.Environ(), key+"=1")
		out, _ := cmd.CombinedOutput()
		for _, want := range []string{
			"seed 71: " + notServing, "goroutines are left behind", "heal\n",
			"seed 72: rafttest: the test has failed within the simulation",
			"seed 73, server server-1, Apply ", "no such key [recovered",
		} {
			if !strings.Contains(string(out), want) {
				t.Errorf("no %q in\n%s", want, out)
			}
		}
		return
	}
	simulate := func(seed uint64, third func(), stores func(raft.ServerID) (Stores, error)) {
		opts := sumOptions(seed)
		opts.Nodes, opts.Duration, opts.SettleWithin, opts.Faults.Every = 1, time.Second, time.Second, -1
		opts.Query, opts.Read, opts.MakeStores = nil, nil, stores
		opts.NewFSM = func() raft.FSM { return &wedgedFSM{third: third} }
		Simulate(t, opts)
	}
	simulate(71, func() { <-make(chan int) }, nil)
	simulate(72, func() {}, func(raft.ServerID) (Stores, error) { return Stores{}, errors.New("no disk") })
	simulate(73, func() { panic("no such key") }, nil)
}
