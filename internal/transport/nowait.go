package transport

import (
	"io"
	"net"
	"syscall"
)

// This file lets a goroutine write to a connection without ever blocking. The goroutine can
// then send a small message itself, which saves the cost of handing the message to a separate
// writer goroutine.

// noWaitWriter writes to a connection. Between [noWaitWriter.Hurry] and [noWaitWriter.Relax] it
// never blocks: it writes as many bytes as fit into the socket's send buffer, and keeps the rest in
// memory for a later call. It is not safe for concurrent use.
//
// After a failed write, the Writer sends nothing more. The peer may have a part of a message, and
// would read further bytes as the rest of it.
type noWaitWriter struct {
	blocking io.Writer

	// socket is nil unless the connection is plain TCP; if nil, a non-blocking write keeps all its
	// bytes in memory.
	socket syscall.RawConn

	isHurried bool
	kept      []byte
	err       error // the error of the first failed write

	offered []byte // the bytes that w.offer has yet to write

	// offer writes w.offered to the socket; created once, to avoid allocating a closure per write.
	offer func(fd uintptr)
}

// newNoWaitWriter returns a Writer for conn. The argument blocking is the writer to use for writes that
// may block; it must write to conn, and can add deadlines.
func newNoWaitWriter(conn net.Conn, blocking io.Writer) *noWaitWriter {
	w := &noWaitWriter{blocking: blocking}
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

// Hurry switches to non-blocking mode: until Relax is called, Write never blocks, and
// fails only if an earlier write has failed.
func (w *noWaitWriter) Hurry() { w.isHurried = true }

// Relax lets writes block again, and reports whether everything was written. If not, a goroutine
// that may block must call Drain, which also reports any error of the connection.
func (w *noWaitWriter) Relax() (isWritten bool) {
	w.isHurried = false
	return len(w.kept) == 0 && w.err == nil
}

// Drain writes the bytes that non-blocking writes have left in memory. It may block.
func (w *noWaitWriter) Drain() error {
	if len(w.kept) > 0 {
		w.block(w.kept)
		w.kept = w.kept[:0]
	}
	return w.err
}

// block writes p with a call that may block, and records a failure in w.err.
func (w *noWaitWriter) block(p []byte) (n int) {
	if n, w.err = w.blocking.Write(p); w.err == nil && n < len(p) {
		w.err = io.ErrShortWrite
	}
	return n
}

func (w *noWaitWriter) Write(p []byte) (int, error) {
	if w.err != nil {
		return 0, w.err
	}
	if !w.isHurried {
		if err := w.Drain(); err != nil {
			return 0, err
		}
		n := w.block(p)
		return n, w.err
	}
	w.offered = p
	if w.socket != nil && len(w.kept) == 0 {
		_ = w.socket.Control(w.offer) // after an error, all bytes stay in memory for Drain
	}
	w.kept, w.offered = append(w.kept, w.offered...), nil
	return len(p), nil
}
