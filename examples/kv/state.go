package main

import "bytes"

// state is everything that is replicated. Equal sequences of commands lead to
// equal states and equal hashes on all nodes.
type state struct {
	index uint64 // the log index of the last applied command
	data  *table
}

// frozenState is the state at one moment. It never changes.
type frozenState struct {
	index uint64
	data  *frozenTable
}

// A change is a decoded command together with its hash, both of which are computed before the state
// is locked.
type change struct {
	command
	sum digest // the hash of the new key and value, for opPut
}

func newState() *state {
	return &state{data: newTable()}
}

// prepare decodes a command into a change. The change shares no memory with b.
func prepare(b []byte) (change, error) {
	c, err := decodeCommand(b)
	if err != nil {
		return change{}, err
	}
	c = c.modernize()
	ch := change{command: c}
	if c.op == opPut {
		ch.value = bytes.Clone(c.value)
		ch.sum = digestOf(c.key, c.value)
	}
	return ch, nil
}

// put sets a key to a value. The state takes ownership of the value.
func (s *state) put(key string, value []byte) {
	s.data.put(key, entry{value: value, sum: digestOf(key, value)})
}

func (s *state) apply(c change) {
	switch c.op {
	case opPut:
		s.data.put(c.key, entry{value: c.value, sum: c.sum})
	case opDelete:
		s.data.delete(c.key)
	case opDeletePrefix:
		s.data.deletePrefix(c.key)
	}
}

func (s *state) freeze() *frozenState { return &frozenState{s.index, s.data.freeze()} }
