package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"math/rand/v2"
	"strings"
)

// This file has the attacks whose weight is in their number: connections, bytes, and requests
// that never end.

// crowd talks on so many connections at once.
func crowd(size int, talk func(*line, *rand.Rand)) func(*stranger, context.Context) error {
	return func(s *stranger, ctx context.Context) error {
		s.crowd(ctx, size, talk)
		return nil
	}
}

// Requests that begin well: a type, a map, and the name of a field.
var (
	halfRequest   = "\x00\x81\xa6Leader\xda\x03\xe8x"                                           // one of a thousand bytes
	endlessString = "\x00\x81\xa6Leader\xdb\x7f\xff\xff\xff" + "x"                              // of 2 GiB
	manyEntries   = "\x00\x81\xa7Entries\xdd\x00\x00\xff\xff" + strings.Repeat("\x80", 1<<16-2) // the last one is missing
	nested        = "\x00\x81\xa1x\x91"                                                         // an array in an array in …
)

// dribble keeps a request going, one byte at a time.
func dribble(l *line, _ *rand.Rand) {
	if _, err := io.WriteString(l, halfRequest); err == nil {
		l.repeat([]byte("x"), 10, holdTime/10)
	}
}

// askAndNeverRead asks for answers until the connection is full of them.
func askAndNeverRead(l *line, _ *rand.Rand) { l.repeat(preVote(outsider, 1), 10_000, 0) }

// goesOn sends the beginning of a request, and then so many megabytes of its last byte.
func goesOn(begun string, megabytes int) func(*line, *rand.Rand) {
	more := bytes.Repeat([]byte(begun[len(begun)-1:]), 1<<20)
	return func(l *line, _ *rand.Rand) {
		if _, err := io.WriteString(l, begun); err == nil {
			l.repeat(more, megabytes, 0)
		}
	}
}

// announceHugeSizes says that something huge follows, and sends three bytes of it.
func announceHugeSizes(l *line, rng *rand.Rand) {
	begun := []string{"\xa6Leader\xdb", "\xa7Entries\xdd", "\xa1x\xdf", "\xadConfiguration\xdb"}
	size := binary.BigEndian.AppendUint32(nil, 1<<30+rng.Uint32N(3<<30-1))
	_, _ = io.WriteString(l, string(rune(rng.IntN(5)))+"\x81"+begun[rng.IntN(len(begun))]+string(size)+"abc")
}
