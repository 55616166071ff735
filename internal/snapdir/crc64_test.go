package snapdir

import (
	"bytes"
	"hash/crc64"
	"math/rand/v2"
	"testing"
)

// Digest computes the same checksum as hash/crc64, however the data is split into writes.
func TestDigest(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	// Larger than foldPiece, so the assembly routine is called several times.
	state := make([]byte, 200<<10)
	for i := range state {
		state[i] = byte(random.Uint32())
	}
	for range 100 {
		part := state[random.IntN(len(state)):]
		want := crc64.New(table)
		var got CRC64
		for len(part) > 0 {
			n := min(len(part), 1+random.IntN(1<<random.IntN(19)))
			_, _ = want.Write(part[:n])
			if m, err := got.Write(part[:n]); m != n || err != nil {
				t.Fatal(m, err)
			}
			part = part[n:]
			if !bytes.Equal(got.Sum(), want.Sum(nil)) {
				t.Fatalf("%x after %d bytes with %d to go, want %x", got.Sum(), n, len(part), want.Sum(nil))
			}
		}
	}
}

func BenchmarkDigest(b *testing.B) {
	state := make([]byte, 64<<10)
	b.SetBytes(64 << 10)
	var crc CRC64
	for b.Loop() {
		_, _ = crc.Write(state)
	}
}
