package phrase

import (
	"errors"
	"slices"
	"strings"
	"syscall"
)

// This file keeps the service's data out of errors that anybody may read, such as those of a
// status. An error of a state machine can quote a command, a row or a snapshot. So it is marked
// where it enters this library, and replaced where an error becomes public or goes to another server.
// Errors in between must wrap it with %w.

// RedactionNotice stands for a private error.
const RedactionNotice = "the cause is in the server's log"

// private is an error whose text only the service and its log may see.
type private struct {
	error
	public string
}

func (e *private) Unwrap() error { return e.error }

// MarkPrivate returns err with its text marked as private, or nil if err is nil. known is the cause of err
// that this library has seen itself, if any. It stays public, as does an error number of the system.
func MarkPrivate(err, known error) error {
	var number syscall.Errno
	switch {
	case err == nil:
		return nil
	case known != nil:
		return &private{err, known.Error()}
	case errors.As(err, &number):
		return &private{err, number.Error() + "; " + RedactionNotice}
	}
	return &private{err, RedactionNotice}
}

// public is an error with another text.
type public struct {
	cause error
	text  string
}

func (e *public) Error() string { return e.text }
func (e *public) Unwrap() error { return e.cause }

// RedactError returns an error that matches err, and whose text has no private part. That is err itself if
// it has none.
func RedactError(err error) error {
	if !isPrivate(err) {
		return err
	}
	return &public{err, RedactedText(err)}
}

// Reveal returns an error that matches err, and whose whole text counts as public. It is for a reader
// who may see all data.
func Reveal(err error) error {
	if !isPrivate(err) {
		return err
	}
	return &public{err, err.Error()}
}

func isPrivate(err error) bool { return err != nil && errors.As(err, new(*private)) }

// RedactedText returns the text of err without its private parts.
func RedactedText(err error) string {
	var causes []error
	switch e := err.(type) {
	case *private:
		return e.public
	case *public:
		return e.text
	case interface{ Unwrap() error }:
		causes = []error{e.Unwrap()}
	case interface{ Unwrap() []error }:
		causes = e.Unwrap()
	}
	// Causes stand last, and in order. A search from the end is not misled by one as short as "e".
	head, tail := err.Error(), ""
	for _, cause := range slices.Backward(causes) {
		if cause == nil {
			continue
		}
		full := cause.Error()
		if at := strings.LastIndex(head, full); at >= 0 {
			head, tail = head[:at], RedactedText(cause)+head[at+len(full):]+tail
		}
	}
	return head + tail
}
