package raftstate

import (
	"errors"
	"slices"

	"github.com/hashicorp/raft"
)

var (
	// ErrRejected matches the error of every call whose command has returned an error. Such a
	// command has changed nothing, so the error also matches [raft.ErrNoEffect].
	ErrRejected error = &rejection{text: "raftstate: the command was rejected"}

	// ErrKeyReused rejects a [CallOnce] whose key was first used for another command. That
	// command may have taken effect. If it stood for the same request, as when an upgrade replaces
	// a command, repeat it with the same key: a new key would apply the request twice.
	ErrKeyReused = NewRejection("raftstate.key-reused", "raftstate: the key belongs to another command")
)

// NewRejection declares an error that commands return and that callers test with [errors.Is]:
//
//	var ErrOverdrawn = raftstate.NewRejection("overdrawn", "the balance is too low")
//
// The error that [Call] returns may have come through a snapshot, or from another binary. It keeps
// only the text of the command's error, and the names of the rejections which that error wraps. So
// errors.Is matches by name, and an error of [errors.New] matches only [ErrRejected].
//
// The name must be unique in the service, and never changes. The text may change at any time.
// NewRejection panics if the name is empty.
func NewRejection(name, text string) error {
	if name == "" {
		panic(errors.New("raftstate: the name of a rejection is empty"))
	}
	return &rejection{[]string{name}, text}
}

// A rejection is the error of a rejected command. errors.Is compares its names, the identifiers
// passed to [NewRejection]. A rejection from NewRejection has one name; a rejection from Call has
// the names of all rejections that the command's error has wrapped.
type rejection struct {
	names []string
	text  string
}

func (r *rejection) Error() string { return r.text }

// Is reports whether r has all names of target, which are the identifiers passed to [NewRejection].
// ErrRejected has no names, and so always matches. raft.ErrNoEffect matches too, because a rejected
// command changes nothing.
func (r *rejection) Is(target error) bool {
	other, ok := target.(*rejection)
	if !ok {
		return target == raft.ErrNoEffect
	}
	return !slices.ContainsFunc(other.names, func(name string) bool { return !slices.Contains(r.names, name) })
}

// An outcome is the stored form of a command's result, or of the error with which it was rejected.
type outcome struct {
	Value    string // The encoded result.
	Rejected bool
	Reason   reason // The error, if Rejected is true.
}

// A reason is the stored form of a command's error. The hashes by which servers compare their
// states omit it, so that a new binary may improve the text, or declare the error with
// [NewRejection].
type reason struct {
	Names []string // The sorted names of the rejections that the error wraps.
	Text  string
}

// newRejectedOutcome returns the stored form of a command's error: its text, and the sorted names
// that [NewRejection] has given to the error and to those that it wraps.
func newRejectedOutcome(err error) *outcome {
	names := rejectionNames(err)
	slices.Sort(names)
	return &outcome{Rejected: true, Reason: reason{slices.Compact(names), err.Error()}}
}

// rejectionNames returns, in a new slice, the names that [NewRejection] has given to err and to all
// errors that err wraps.
func rejectionNames(err error) (names []string) {
	switch err := err.(type) {
	case *rejection:
		return slices.Clone(err.names)
	case interface{ Unwrap() error }:
		return rejectionNames(err.Unwrap())
	case interface{ Unwrap() []error }:
		for _, wrapped := range err.Unwrap() {
			names = append(names, rejectionNames(wrapped)...)
		}
	}
	return names
}
