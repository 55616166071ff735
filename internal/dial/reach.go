package dial

import (
	"bytes"
	"sync"
)

// This file lets a starting node learn which addresses its transport is unfit to serve, even
// if the service has wrapped that transport.
//
// A wrapper hides all methods but those of raft.Transport, so the question travels through
// DecodePeer, which has no side effects. It is an ordinary encoded address, and is recognized by its
// place in memory. Other transports just decode it.

// A ReachCheck returns an error if a transport must not be used in a cluster with the server id at
// address.
type ReachCheck func(id, address string) error

// questions maps the first byte of each open question to the *Check that takes its answer.
var questions sync.Map

// ReachAsk returns the Check of the transport that has the method decodePeer, and has encoded an address.
// The Check of a transport that does not answer accepts every address.
func ReachAsk[Address any](decodePeer func([]byte) Address, encoded []byte) ReachCheck {
	check := ReachCheck(func(_, _ string) error { return nil })
	if question := bytes.Clone(encoded); len(question) > 0 {
		questions.Store(&question[0], &check)
		defer questions.Delete(&question[0])
		decodePeer(question)
	}
	return check
}

// ReachAnswer gives check to Ask if encoded, the argument of DecodePeer, is its question.
func ReachAnswer(encoded []byte, check ReachCheck) {
	if len(encoded) == 0 {
		return
	}
	if answer, ok := questions.Load(&encoded[0]); ok {
		*answer.(*ReachCheck) = check
	}
}
