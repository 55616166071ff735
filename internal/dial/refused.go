// Package dial says what the errors of connecting to a server mean, on each operating system.
package dial

import (
	"errors"
	"io"
	"slices"
	"strings"
	"syscall"
)

// IsRefused reports whether nobody listens at the address that was called: its machine is up, and has said so.
// Transports of other packages say that by syscall.ECONNREFUSED, which no system call returns on Windows.
func IsRefused(err error) bool {
	return errors.Is(err, refused) || errors.Is(err, syscall.ECONNREFUSED)
}

// SaysRefused is IsRefused for an error of which only the text is left.
func SaysRefused(text string) bool { return strings.Contains(text, refused.Error()) }

// IsHangUp reports whether the other end was there, and has closed the connection instead of answering.
func IsHangUp(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.ErrClosedPipe) ||
		slices.ContainsFunc(reset, func(number error) bool { return errors.Is(err, number) })
}
