//go:build !unix

package child

import "testing"

// Inherit does nothing, since a child process gets no copies of files and sockets on this system.
func Inherit(testing.TB) {}
