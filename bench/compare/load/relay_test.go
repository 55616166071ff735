package load

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"
)

// A relay delays each packet by the same time, however many packets are on the line.
func TestRelayDelaysEachPacket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay, gap = 15 * time.Millisecond, time.Millisecond
		sender, src := net.Pipe()
		dst, receiver := net.Pipe()
		go copyLate(dst, src, delay)
		start := time.Now()
		go func() {
			defer sender.Close()
			for i := range 40 {
				sender.Write([]byte{byte(i)})
				time.Sleep(gap)
			}
		}()
		var b [1]byte
		for i := range 40 {
			_, err := receiver.Read(b[:])
			if want := delay + time.Duration(i)*gap; err != nil || b[0] != byte(i) || time.Since(start) != want {
				t.Fatalf("packet %d arrives after %v with the error %v, want packet %d after %v", b[0], time.Since(start), err, i, want)
			}
		}
		if _, err := receiver.Read(b[:]); err != io.EOF {
			t.Errorf("after the sender has closed, a read returns %v, want io.EOF", err)
		}
	})
}
