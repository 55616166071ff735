package simnet

import (
	"errors"
	"io"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestFaultsDelayBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := New()
		a, b := n.Listen("a"), n.Listen("b")
		defer a.Close()
		out, err := a.Dial("b", time.Second)
		if err != nil {
			t.Fatal(err)
		}
		in, _ := b.Accept()
		expect := func(bytes int, want time.Duration) {
			t.Helper()
			began := time.Now()
			out.Write(make([]byte, bytes))
			if _, err := io.ReadFull(in, make([]byte, bytes)); err != nil || time.Since(began) != want {
				t.Errorf("%d bytes take %v, not %v: %v", bytes, time.Since(began), want, err)
			}
		}
		expect(1, Latency)
		time.AfterFunc(time.Minute, n.Cut("a", "b"))
		if _, err := b.Dial("a", time.Second); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("a dial across a cut returned %v, want a timeout", err)
		}
		expect(1, time.Minute-time.Second)
		n.SetRate("a", "b", packetBytes)
		expect(3*packetBytes, 3*time.Second+Latency)

		out.SetReadDeadline(time.Now().Add(time.Second))
		_, timeout := out.Read([]byte{0})
		out.SetReadDeadline(time.Time{})
		b.Close()
		_, end := out.Read([]byte{0})
		if _, err := a.Dial("b", time.Second); timeout != os.ErrDeadlineExceeded || end != io.EOF || !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("a read past its deadline, a read from a closed port and a dial to that port returned %v, %v and %v; want a timeout, EOF and ECONNREFUSED", timeout, end, err)
		}
	})
}
