//go:build !unix

package transport

// isNonBlocking returns false, because a write to a socket may block on this system.
func isNonBlocking(uintptr) bool { return false }

func writeSome(uintptr, []byte) int { return 0 }
