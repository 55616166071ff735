package main

import "bytes"

// state is everything that is replicated. Equal sequences of commands lead to
// equal states and equal hashes on all nodes.
type state struct {
	index uint64 // of the last command applied
	data  *table
}

// frozenState is the state at one moment. It never changes.
type frozenState struct {
	index uint64
	data  *frozenTable
}

// A change is a command made ready: what can be computed without the state is.
type change struct {
	command
	sum digest // of the new key and value, for opPut
}

func newState() *state {
	return &state{data: newTable()}
}

// prepare makes a change of an encoded command, which it does not keep.
func prepare(b []byte) (change, error) {
	c, err := decodeCommand(b)
	if err != nil {
		return change{}, err
	}
	c = c.today()
	ch := change{command: c}
	if c.op == opPut {
		ch.value = bytes.Clone(c.value)
		ch.sum = digestOf(c.key, c.value)
	}
	return ch, nil
}

// put sets a key to a value, which it keeps.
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
