package main

import (
	"errors"
	"io"
	"net"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// A socket is a TCP connection whose calls block in the kernel. Go's network poller would add a
// wake-up and system calls to every message.
type socket int

// newSocket turns conn into a socket. It closes conn.
func newSocket(conn net.Conn) (socket, error) {
	defer conn.Close()
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return -1, err
	}
	fd := -1
	controlErr := raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	if err := errors.Join(controlErr, err); err != nil {
		return -1, err
	}
	return socket(fd), os.NewSyscallError("fcntl", unix.SetNonblock(fd, false))
}

// write sends all of data.
func (s socket) write(data []byte) error {
	for len(data) > 0 {
		n, err := unix.Write(int(s), data)
		if err != nil && err != syscall.EINTR {
			return os.NewSyscallError("write", err)
		}
		data = data[max(n, 0):]
	}
	return nil
}

// read waits for at least one byte. It returns io.EOF when the other side has closed the
// connection.
func (s socket) read(buf []byte) (int, error) {
	for {
		switch n, _, err := unix.Recvfrom(int(s), buf, 0); {
		case n == 0 || err == syscall.ECONNRESET:
			return 0, io.EOF
		case err != syscall.EINTR:
			return max(n, 0), os.NewSyscallError("recvfrom", err)
		}
	}
}

func (s socket) close() error { return os.NewSyscallError("close", unix.Close(int(s))) }

// readable waits until one of the sockets has data or is closed, and reports which sockets can be
// read. It may also return early and report that neither socket is readable.
func readable(sockets [2]socket) ([2]bool, error) {
	fds := [2]unix.PollFd{{Fd: int32(sockets[0]), Events: unix.POLLIN}, {Fd: int32(sockets[1]), Events: unix.POLLIN}}
	if _, err := unix.Poll(fds[:], -1); err != nil && err != syscall.EINTR {
		return [2]bool{}, os.NewSyscallError("poll", err)
	}
	return [2]bool{fds[0].Revents != 0, fds[1].Revents != 0}, nil
}
