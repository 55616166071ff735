package inflate

import (
	"bytes"
	"compress/flate"
	"io"
	"math/rand/v2"
	"testing"
)

func deflated(plain []byte, level int) []byte {
	var b bytes.Buffer
	w, _ := flate.NewWriter(&b, level)
	_, _ = w.Write(plain)
	_ = w.Close()
	return b.Bytes()
}

// sample returns test data for compression. Some byte values are rare, so they get long Huffman codes. The data also has
// repeated sequences of all lengths, at all distances.
func sample(random *rand.Rand, size int) (b []byte) {
	for len(b) < size {
		if b = append(b, byte(random.ExpFloat64()*8)); random.IntN(16) == 0 {
			distance := 1 + random.IntN(min(len(b), 1<<random.IntN(16)))
			for range random.IntN(1 << random.IntN(10)) {
				b = append(b, b[len(b)-distance])
			}
		}
	}
	return b[:size]
}

// compare checks a Decoder against package flate. The Decoder must accept src if and only if package flate decompresses
// src to at most limit bytes, and both must produce the same output.
func compare(t *testing.T, d *Decoder, src []byte, limit int) {
	t.Helper()
	rest := bytes.NewReader(src)
	want, refusal := io.ReadAll(io.LimitReader(flate.NewReader(rest), int64(limit)+1))
	dst := make([]byte, limit+Slack)
	n, err := d.Expand(dst, src)
	if isGood := refusal == nil && rest.Len() == 0 && len(want) <= limit; isGood != (err == nil) || isGood && !bytes.Equal(dst[:n], want) {
		t.Fatalf("%.100x within %d: %d bytes, %v; package flate has %d bytes, %v, and leaves %d", src, limit, n, err, len(want), refusal, rest.Len())
	}
}

func TestAgainstFlate(t *testing.T) {
	random, d := rand.New(rand.NewPCG(1, 1)), new(Decoder)
	for _, size := range []int{0, 1, 20, 300, 200 << 10} {
		for _, level := range []int{flate.HuffmanOnly, flate.NoCompression, flate.BestSpeed, flate.DefaultCompression} {
			src := deflated(sample(random, size), level)
			compare(t, d, src, size)
			compare(t, d, src, max(size-1, 0))
			compare(t, d, append(src, 0), size)
			for i := 0; i < len(src) && size <= 300; i++ {
				compare(t, d, src[:i], size)
				changed := bytes.Clone(src)
				changed[i] ^= 1 << random.IntN(8)
				compare(t, d, changed, 2*size)
			}
		}
	}
}

func FuzzExpand(f *testing.F) {
	f.Add([]byte("\x4b\x4c\x44\x00\x00")) // uses the fixed Huffman codes, which package flate seldom writes
	for level := flate.HuffmanOnly; level <= flate.BestSpeed; level++ {
		f.Add(deflated(sample(rand.New(rand.NewPCG(2, 2)), 500), level))
	}
	f.Fuzz(func(t *testing.T, src []byte) { compare(t, new(Decoder), src, 600) })
}
