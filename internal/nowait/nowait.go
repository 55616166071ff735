// Package nowait lets a goroutine that must not block write to a connection. That spares a small message the switch to
// a goroutine that may block.
package nowait

import (
	"io"
	"net"
	"syscall"
)

// Writer writes to a connection. Between [Writer.Hurry] and [Writer.Relax] it never blocks: it gives the kernel what
// fits, and keeps the remainder for a later call. It is not safe for concurrent use.
type Writer struct {
	blocking  io.Writer
	socket    syscall.RawConn // nil unless the connection is a plain TCP socket; all hurried bytes are then kept
	isHurried bool
	kept      []byte

	offered []byte           // the bytes that offer has yet to write
	offer   func(fd uintptr) // is made once, because a closure for each write would be allocated
}

// NewWriter returns a Writer for conn. Writes that may block go through blocking, which can add deadlines.
func NewWriter(conn net.Conn, blocking io.Writer) *Writer {
	w := &Writer{blocking: blocking}
	if tcp, ok := conn.(*net.TCPConn); ok {
		if socket, err := tcp.SyscallConn(); err == nil {
			_ = socket.Control(func(fd uintptr) {
				if isNonBlocking(fd) {
					w.socket = socket
				}
			})
		}
	}
	w.offer = func(fd uintptr) { w.offered = w.offered[writeSome(fd, w.offered):] }
	return w
}

// Hurry keeps writes from blocking, and from failing, until Relax.
func (w *Writer) Hurry() { w.isHurried = true }

// Relax lets writes block again, and reports whether everything was written. If not, a goroutine that may block must call
// Drain, which also reports any error of the connection.
func (w *Writer) Relax() (isWritten bool) {
	w.isHurried = false
	return len(w.kept) == 0
}

// Drain writes the bytes that hurried writes have kept.
func (w *Writer) Drain() (err error) {
	if len(w.kept) > 0 {
		_, err = w.blocking.Write(w.kept)
		w.kept = w.kept[:0]
	}
	return err
}

func (w *Writer) Write(p []byte) (int, error) {
	if !w.isHurried {
		if err := w.Drain(); err != nil {
			return 0, err
		}
		return w.blocking.Write(p)
	}
	w.offered = p
	if w.socket != nil && len(w.kept) == 0 {
		_ = w.socket.Control(w.offer) // after an error all bytes are kept
	}
	w.kept, w.offered = append(w.kept, w.offered...), nil
	return len(p), nil
}
