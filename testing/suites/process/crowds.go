package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"strings"
)

// This file has the attacks that work by volume: many connections, many bytes, and requests
// that never end.

// crowd returns an attack that runs talk on size connections at once.
func crowd(size int, talk func(*line, *rand.Rand)) func(*stranger, context.Context) error {
	return func(s *stranger, ctx context.Context) error {
		s.crowd(ctx, size, talk)
		return nil
	}
}

// These are unfinished requests. Each has a valid beginning: a request type byte, a MessagePack map
// header, and a field name.
var (
	// halfRequest announces 1,000 bytes and sends one.
	halfRequest = "\x00\x81\xa6Leader\xda\x03\xe8x"

	endlessString = "\x00\x81\xa6Leader\xdb\x7f\xff\xff\xff" + "x" // announces a string of 2 GiB

	// manyEntries is a request whose last entry is missing.
	manyEntries = "\x00\x81\xa7Entries\xdd\x00\x00\xff\xff" + strings.Repeat("\x80", 1<<16-2)

	nested = "\x00\x81\xa1x\x91" // repeating the last byte nests arrays without end
)

// dribble keeps a request going, one byte at a time.
func dribble(l *line, _ *rand.Rand) {
	if _, err := io.WriteString(l, halfRequest); err == nil {
		l.repeat([]byte("x"), 10, holdTime/10)
	}
}

// askAndNeverRead sends requests without reading the answers, until the connection's buffers
// are full.
func askAndNeverRead(l *line, _ *rand.Rand) { l.repeat(preVote(outsider, 1), 10_000, 0) }

// goesOn returns a function that sends the beginning of a request, and then repeats the last byte
// until it has sent the given number of megabytes.
func goesOn(begun string, megabytes int) func(*line, *rand.Rand) {
	more := bytes.Repeat([]byte(begun[len(begun)-1:]), 1<<20)
	return func(l *line, _ *rand.Rand) {
		if _, err := io.WriteString(l, begun); err == nil {
			l.repeat(more, megabytes, 0)
		}
	}
}

// announceHugeSizes announces a field of at least a gigabyte, and sends three bytes of it.
func announceHugeSizes(l *line, rng *rand.Rand) {
	begun := []string{"\xa6Leader\xdb", "\xa7Entries\xdd", "\xa1x\xdf", "\xadConfiguration\xdb"}
	size := binary.BigEndian.AppendUint32(nil, 1<<30+rng.Uint32N(3<<30-1))
	_, _ = io.WriteString(l, string(rune(rng.IntN(5)))+"\x81"+begun[rng.IntN(len(begun))]+string(size)+"abc")
}
