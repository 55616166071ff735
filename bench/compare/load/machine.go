package load

import (
	"hash/crc32"
	"math/bits"
	"sync"
)

// A Machine is the state machine of one node. It counts the applied commands, and keeps a digest
// that depends on their content and order. A Machine is safe for concurrent use.
type Machine struct {
	mu    sync.Mutex
	state State
}

// State is the complete state of a [Machine].
type State struct {
	Count  uint64 // This many commands have been applied.
	Digest uint64 // The digest covers the content and order of the commands.
}

// NewMachine returns a machine that has applied nothing.
func NewMachine() *Machine { return new(Machine) }

// Apply applies a command and keeps no reference to data. It returns nil, because no workload uses
// the response.
func (m *Machine) Apply(data []byte) any {
	m.mu.Lock()
	m.state = m.state.after(data)
	m.mu.Unlock()
	return nil
}

// State returns the machine's state.
func (m *Machine) State() State {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.state
}

// Restore replaces the machine's state.
func (m *Machine) Restore(s State) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.state = s
}

// Count returns the number of commands applied.
func (m *Machine) Count() uint64 { return m.State().Count }

// CombinedState returns one state for the machines of all groups on a node, so that nodes can be
// compared.
func CombinedState(machines []Machine) (all State) {
	for i := range machines {
		s := machines[i].State()
		all = State{all.Count + s.Count, 31*all.Digest + s.Digest}
	}
	return all
}

// The digest uses the Castagnoli polynomial, which CPUs compute in hardware, so that applying a
// command hardly affects the measurement.
var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// after returns the state that follows s when data is applied.
func (s State) after(data []byte) State {
	const odd = 0x9e3779b97f4a7c15
	sum := uint64(crc32.Checksum(data, castagnoli))<<32 | uint64(len(data))
	return State{
		Count:  s.Count + 1,
		Digest: (bits.RotateLeft64(s.Digest, 23) ^ sum) * odd,
	}
}
