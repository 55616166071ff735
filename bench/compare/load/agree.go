package load

import (
	"fmt"
	"time"
)

// patience is how long the followers may take to catch up with the leader. Tests shorten it.
var patience = time.Minute

// pause is the interval at which machines are polled.
const pause = 200 * time.Microsecond

// agree waits until all nodes, in any process, have applied the same commands, and returns their
// common state.
func agree(deadline time.Time, read func() ([]State, error)) (State, error) {
	for {
		nodes, err := read()
		if err != nil {
			return State{}, err
		}
		behind := false
		for _, s := range nodes {
			behind = behind || s.Count != nodes[0].Count
		}
		switch {
		case !behind:
			return same(nodes)
		case time.Now().After(deadline):
			return State{}, fmt.Errorf("the nodes have not all applied the same number of commands: %v", nodes)
		}
		time.Sleep(pause)
	}
}

// same returns the common state of the nodes, or an error if two states differ.
func same(nodes []State) (State, error) {
	if len(nodes) == 0 {
		return State{}, fmt.Errorf("the system has no machine to check")
	}
	for i, s := range nodes {
		if s != nodes[0] {
			return State{}, fmt.Errorf("nodes %d and %d applied %d commands, but not the same ones: the digests are %x and %x",
				1, i+1, s.Count, nodes[0].Digest, s.Digest)
		}
	}
	return nodes[0], nil
}

// states returns a function that reads the current state of each machine.
func states(machines []*Machine) func() ([]State, error) {
	return func() ([]State, error) {
		all := make([]State, 0, len(machines))
		for _, m := range machines {
			all = append(all, m.State())
		}
		return all, nil
	}
}
