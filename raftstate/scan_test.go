package raftstate

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"
)

// randomText returns text with runs of each kind of byte that the format treats in its own way.
func randomText(rng *rand.Rand) string {
	pieces := []string{"a", "u", `"`, `\`, `":"`, `\"`, "\n", "\x7f", "é", "\U0001F600", "\xff", "\xe2\x82"}
	var text strings.Builder
	for range rng.IntN(40) {
		text.WriteString(strings.Repeat(pieces[rng.IntN(len(pieces))], 1+rng.IntN(1<<rng.IntN(10))))
	}
	return text.String()
}

// quoteSimply and readStringSimply state the format one byte at a time.
func quoteSimply(s string) []byte {
	b := []byte{'"'}
	for len(s) > 0 {
		r, size := utf8.DecodeRuneInString(s)
		switch {
		case r == '"' || r == '\\':
			b = append(b, '\\', s[0])
		case r < ' ':
			b = fmt.Appendf(b, `\u%04x`, r)
		case r == utf8.RuneError && size == 1:
			b = fmt.Appendf(b, `\udc%02x`, s[0])
		default:
			b = append(b, s[:size]...)
		}
		s = s[size:]
	}
	return append(b, '"')
}

func readStringSimply(s *scanner) (text []byte) {
	for s.expect('"'); s.peek() != '"' && s.err == nil; {
		if s.peek() == '\\' {
			text = append(text, s.readEscape())
		} else {
			text = append(text, s.readByte())
		}
	}
	if s.expect('"'); s.err != nil {
		return nil
	}
	return text
}

// Random strings keep their format. Whether whole or damaged, and in memory or in a stream, they give
// the same text, error and remainder as one byte at a time.
func TestStringsKeepTheirFormat(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for i := range 4000 {
		text := randomText(rng)
		data := appendString(nil, text)
		if !bytes.Equal(data, quoteSimply(text)) {
			t.Fatalf("%q is written as %s", text, data)
		}
		data = append(data, `,"next"`...)
		for range i % 4 {
			if at := rng.IntN(len(data)); rng.IntN(4) == 0 {
				data = data[:at+1]
			} else {
				data[at] = "\"\\u0x\xff"[rng.IntN(6)]
			}
		}
		result := func(s *scanner, read func(*scanner) []byte) string {
			got := string(read(s))
			return fmt.Sprintf("%q, then %q: %v", got, s.readByte(), s.err)
		}
		want := result(&scanner{unread: data}, readStringSimply)
		if i%4 == 0 && want != fmt.Sprintf("%q, then ',': <nil>", text) {
			t.Fatalf("%q is read back as %s", text, want)
		}
		for _, s := range []*scanner{{unread: data}, {src: bytes.NewReader(data), readBuf: make([]byte, 1+rng.IntN(1<<rng.IntN(12)))}} {
			if got := result(s, (*scanner).readString); got != want {
				t.Fatalf("%q in reads of %d bytes gives %s, want %s", data, len(s.readBuf), got, want)
			}
		}
	}
}

func TestPlainStringIsNotCopied(t *testing.T) {
	data := appendString(nil, strings.Repeat("x", 1<<16))
	s := scanner{unread: data}
	if got := s.readString(); len(got) != 1<<16 || &got[0] != &data[1] {
		t.Errorf("got a copy, or %d bytes", len(got))
	}
}
