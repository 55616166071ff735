//go:build !linux

package dial

import "net"

// CloseListener closes l. On macOS and the BSDs, a child process that is just starting keeps the
// port until its exec, because these systems cannot shut a listening socket down.
func CloseListener(l *net.TCPListener) error { return l.Close() }
