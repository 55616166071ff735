package raftgroups

import (
	"errors"
	"strings"

	"github.com/hashicorp/raft"
)

// This file stores the arguments with which a group was last opened, so that a restart needs only
// the group's name. A host must never bootstrap a group alone just because the list of hosts was
// left out: the group may exist elsewhere, and would then have two leaders.

// opening holds the arguments of Open or Join.
type opening struct {
	others []string // the addresses of the other hosts
	mode   joinMode
}

// joinMode says whether a replica may bootstrap its group or may only join it. The numeric values
// are stored on disk.
type joinMode uint64

const (
	mayFound  joinMode = iota // the group was opened by Open with a list of hosts
	onlyJoins                 // the group was opened by Join

	// asksToJoin means that the group was opened by Join, and the leader has not added the host
	// yet.
	asksToJoin

	// asBefore means that Open was called without hosts, so the stored mode applies; this value is
	// never stored.
	asBefore
)

// These StableStore keys hold the stored arguments of Open or Join. The addresses are separated by
// newlines.
var (
	keyJoin     = []byte("Join")
	keyJoinMode = []byte("JoinMode")
)

// keyNew is a StableStore key. Its value is 1 if the replica was opened to found a new group, and
// not to replace a lost replica.
var keyNew = []byte("NewGroup")

var errNoJoin = errors.New("this host does not have the group: pass the addresses of all the group's hosts, including this host")

// keep stores the arguments of Open or Join, and returns the arguments to use. If Open was called
// without a list of hosts, keep returns the arguments stored earlier. isNewGroup is the value for
// keyNew.
func (r replica) keep(o opening, isNewGroup bool) (opening, error) {
	list, listErr := r.text(keyJoin)
	mode, modeErr := r.number(keyJoinMode)
	term, termErr := r.number(keyTerm)
	if err := errors.Join(listErr, modeErr, termErr); err != nil {
		return o, err
	}
	switch {
	case o.mode == asBefore && r.store.IsEmpty():
		return o, errNoJoin
	case o.mode == asBefore:
		return opening{strings.FieldsFunc(list, func(c rune) bool { return c == '\n' }), joinMode(mode)}, nil
	case o.mode == asksToJoin && (r.store.IsEmpty() || joinMode(mode) == onlyJoins && term == 0):
		// The node has never been a member, so it asks to be added without the host's help.
		o.mode = onlyJoins
	}
	others := strings.Join(o.others, "\n")
	values := []raft.StableValue{{Key: keyJoin, Bytes: append([]byte{}, others...)}, {Key: keyJoinMode, Number: uint64(o.mode)}}
	if isNewGroup {
		values = append(values, raft.StableValue{Key: keyNew, Number: 1})
	}
	if r.store.IsEmpty() {
		values = append(values, raft.StableValue{Key: keyBase, Bytes: []byte(noBase)})
	} else if others == list && o.mode == joinMode(mode) {
		return o, nil
	}
	return o, r.store.SetAll(values)
}

// awaitsFounding reports whether the replica was opened to found a new group, and has neither
// bootstrapped that group nor heard from a leader.
func (r replica) awaitsFounding() bool {
	isNew, newErr := r.number(keyNew)
	term, termErr := r.number(keyTerm)
	return newErr == nil && termErr == nil && isNew == 1 && term == 0
}

// stopAsking records on disk that the leader has added this host to the group. After a restart the
// host then does not ask to be added again, which would undo any later removal from the group.
func (r replica) stopAsking() error { return r.store.SetUint64(keyJoinMode, uint64(onlyJoins)) }
