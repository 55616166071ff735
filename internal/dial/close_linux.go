package dial

import (
	"net"
	"syscall"
)

// CloseListener closes l and frees its port. Closing alone is not enough: the socket listens until
// all copies of the descriptor are closed, and a child process has such a copy from its fork until
// its exec.
func CloseListener(l *net.TCPListener) error {
	socket, copyErr := l.File()
	err := l.Close()
	// The shutdown comes last, through a copy, so that a waiting Accept returns net.ErrClosed.
	if copyErr == nil {
		_ = syscall.Shutdown(int(socket.Fd()), syscall.SHUT_RD) // at worst, the port is free a moment later
		_ = socket.Close()
	}
	return err
}
