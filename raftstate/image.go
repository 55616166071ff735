package raftstate

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// This file has the replicated data, and the format of snapshots, which must never change:
//
//	["raftstate/1","service",image]

// format names the format of snapshots, and the scheme of digests.
const format = "raftstate/1"

// An image is all that the servers of a service agree on. An assignment copies it, and a published
// image never changes, so readers and snapshots need no lock.
type image[S any] struct {
	Index   uint64 // The log index of the service's last applied entry.
	Version uint64 // The newest version of which a command has succeeded.
	State   S
	// Calls records the outcomes of recent calls, so that a repeated proposal runs only once.
	Calls  sessions
	Keys   Map[string, keyRecord] // The calls of CallOnce, by key.
	Timers Map[string, timer]     // The pending timers, by kind and name, as in "after:lease".
}

// A keyRecord holds the command's hash and the outcome of the first call of CallOnce with a key.
// Later calls with the key are answered from it.
type keyRecord struct {
	Hash    [16]byte // The start of the SHA-256 of the entry's body.
	Outcome outcome
}

// These prefixes keep the timers of Tx.After apart from those that forget the keys of CallOnce.
const (
	userTimerPrefix = "after:"
	keyExpiryPrefix = "once:"
)

// A timer is a command that is due after a delay.
type timer struct {
	Set   uint64    // The index of the entry that has set the timer.
	At    time.Time // The time of that entry.
	Delay time.Duration
	Body  string // The encoded name and value of the command.
}

// newTimer returns the timer that the log entry at index sets at the time now. body is the encoded
// command to run after the delay.
func newTimer(index uint64, now time.Time, delay time.Duration, body []byte) *timer {
	return &timer{Set: index, At: now.UTC(), Delay: max(delay, 0), Body: string(body)}
}

func (t *timer) deadline() time.Time { return t.At.Add(t.Delay) }

// A timerChange sets a timer, or cancels it if timer is nil.
type timerChange struct {
	name  string
	timer *timer
}

// snapshotPrefix returns the bytes with which each snapshot of the service begins: the start of a
// JSON array with the names of the format and the service. The replicated data follows them.
func (c *catalog) snapshotPrefix() []byte {
	return append(appendString([]byte(`["`+format+`",`), c.service), ',')
}

// writeImage writes the replicated data img as a snapshot, or as the input of a digest. The latter
// lacks the texts and names of commands' errors, which may differ between binaries.
func (m *Machine[S]) writeImage(w io.Writer, img *image[S], isDigest bool) error {
	e := encoder{buf: m.snapshotPrefix(), dst: w, omitsErrorDetails: isDigest}
	e.value(codecFor[image[S]](), valueAt(img))
	e.byte(']')
	return e.flush()
}

// readImage reads a snapshot, and checks that this binary can continue from it.
func (m *Machine[S]) readImage(r io.Reader) (img image[S], err error) {
	prefix := m.snapshotPrefix()
	// The 64 further bytes are for the error about a wrong prefix, which quotes them.
	src := bufio.NewReaderSize(r, len(prefix)+64)
	start, err := src.Peek(src.Size())
	if err != nil && err != io.EOF {
		return img, err
	}
	if len(start) > 0 && bytes.HasPrefix(prefix, start) {
		return img, errTruncated
	}
	if !bytes.HasPrefix(start, prefix) {
		return img, fmt.Errorf("the snapshot is not of the service %q in the format %s, but begins with %#q: "+
			"use a directory or backup of this service", m.service, format, start)
	}
	_, _ = src.Discard(len(prefix)) // The prefix is buffered, so Discard cannot fail.
	// A noEOFReader turns the end of the input into errTruncated.
	d := decoder{scanner{src: noEOFReader{src}, buf: make([]byte, 16<<10)}}
	d.value(codecFor[image[S]](), valueAt(&img))
	d.expect(']')
	if errors.Is(d.err, errTruncated) {
		return img, d.err
	}
	d.src = src // The input may end here.
	if err := d.expectEnd(); err != nil {
		return img, fmt.Errorf("the snapshot is unreadable, damaged or of another version: %w", err)
	}
	if img.Version > m.version {
		return img, fmt.Errorf("the snapshot needs version %d of the service, and this binary has version %d: run a newer binary", img.Version, m.version)
	}
	for name, t := range img.Timers.tree.All {
		if !strings.HasPrefix(name, userTimerPrefix) && !strings.HasPrefix(name, keyExpiryPrefix) {
			return img, fmt.Errorf("the timer %.40q is of an unknown kind", name)
		}
		if _, err := m.decodeEntry(m.timerEntry(name, t)); err != nil {
			return img, fmt.Errorf("the timer %.40q cannot fire: %w", name, err)
		}
	}
	return img, nil
}

var errTruncated = fmt.Errorf("the snapshot is cut off: %w", io.ErrUnexpectedEOF)

// A noEOFReader reads a part of a snapshot in which the input must not end, and turns io.EOF into
// errTruncated. A truncated value would otherwise be mistaken for an invalid one.
type noEOFReader struct{ src *bufio.Reader }

// Read reads from a snapshot that must have more bytes, and returns errTruncated in place of
// io.EOF.
func (r noEOFReader) Read(p []byte) (int, error) {
	n, err := r.src.Read(p)
	switch {
	case err != io.EOF:
		return n, err
	case n == 0:
		return 0, errTruncated
	}
	return n, nil
}

// timerEntry returns the data of the log entry that fires the timer t. The entry carries t.Set, the
// log index that has set the timer, so that it cannot fire a later timer of the same name.
func (c *catalog) timerEntry(name string, t *timer) []byte {
	return c.encodeEntry([]byte(t.Body), envelope{Timer: name, Set: t.Set})
}
