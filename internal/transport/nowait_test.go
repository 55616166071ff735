package transport

import (
	"bytes"
	"cmp"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"testing"
)

func tcpPair(t *testing.T) (a, b net.Conn) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if a, err = net.Dial("tcp", listener.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if b, err = listener.Accept(); err != nil {
		t.Fatal(err)
	}
	return a, b
}

// After Hurry is called, writes do not block even if the peer is not reading. The peer later
// receives all bytes in order.
func TestHurriedWritesNeverBlock(t *testing.T) {
	for name, connect := range map[string]func(*testing.T) (a, b net.Conn){
		"TCP":  tcpPair,
		"pipe": func(*testing.T) (a, b net.Conn) { return net.Pipe() },
	} {
		t.Run(name, func(t *testing.T) {
			conn, peer := connect(t)
			defer peer.Close()
			w, random := newNoWaitWriter(conn, conn), rand.NewChaCha8([32]byte{})
			var sent bytes.Buffer
			write := func() { io.CopyN(io.MultiWriter(w, &sent), random, 10_000) }
			for isWritten := true; isWritten; isWritten = w.Relax() {
				w.Hurry()
				write()
				write()
			}
			var writer sync.WaitGroup
			writer.Go(func() {
				defer conn.Close()
				write()
			})
			got, err := io.ReadAll(peer)
			if writer.Wait(); err != nil || !bytes.Equal(got, sent.Bytes()) {
				t.Errorf("the peer has %d bytes, which are not the %d that were sent: %v", len(got), sent.Len(), err)
			}
		})
	}
}

func TestDrainReportsTheErrorOfAHurriedWrite(t *testing.T) {
	conn, peer := tcpPair(t)
	defer peer.Close()
	w := newNoWaitWriter(conn, conn)
	conn.Close()
	w.Hurry()
	w.Write([]byte("x"))
	if w.Relax() || w.Drain() == nil {
		t.Error("a write to a closed connection has succeeded")
	}
}

// halfWriter takes half of the first write and returns err. It takes later writes whole.
type halfWriter struct {
	err    error
	writes int
}

func (h *halfWriter) Write(p []byte) (int, error) {
	if h.writes++; h.writes == 1 {
		return len(p) / 2, h.err
	}
	return len(p), nil
}

func TestNothingFollowsAFailedWrite(t *testing.T) {
	for _, cause := range []error{os.ErrDeadlineExceeded, nil} {
		for _, isHurried := range []bool{true, false} {
			peer := &halfWriter{err: cause}
			w := newNoWaitWriter(nil, peer)
			if isHurried {
				w.Hurry()
			}
			w.Write([]byte("first"))
			w.Relax()
			want := cmp.Or(cause, io.ErrShortWrite)
			drained := w.Drain()
			_, blocked := w.Write([]byte("second"))
			w.Hurry()
			_, hurried := w.Write([]byte("third"))
			if w.Relax() || w.Drain() != want || drained != want || blocked != want || hurried != want || peer.writes != 1 {
				t.Errorf("after %q (hurried: %v), Drain returns %v, later writes return %v and %v, and the peer got %d writes",
					want, isHurried, drained, blocked, hurried, peer.writes)
			}
		}
	}
}
