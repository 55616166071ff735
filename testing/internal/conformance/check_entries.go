package conformance

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// This file builds and compares the log entries that the conformance suites store and send.

// LogEntry returns an entry whose content is derived from its index and term.
func LogEntry(index, term uint64) *raft.Log {
	return &raft.Log{
		Index:      index,
		Term:       term,
		Type:       raft.LogType(index % 6),
		Data:       fmt.Appendf(nil, "%d@%d %s", index, term, strings.Repeat("x", int((index+term)%100))),
		Extensions: fmt.Appendf(nil, "%d", index^term),
		AppendedAt: time.Unix(1_700_000_000+int64(index%100_000), 123_456_789).UTC(),
	}
}

func logEntries(first, last, term uint64) []*raft.Log {
	var entries []*raft.Log
	for i := first; i <= last; i++ {
		entries = append(entries, LogEntry(i, term))
	}
	return entries
}

// Pattern returns size pseudo-random bytes determined by seed.
func Pattern(size int, seed uint64) []byte {
	b := make([]byte, size)
	rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)}).Read(b)
	return b
}

// diffLog describes how two entries differ, or returns "" if they are equal. Nil and empty slices
// are equal, and time zones are ignored.
func diffLog(got, want *raft.Log) string {
	var diffs []string
	if got.Index != want.Index || got.Term != want.Term || got.Type != want.Type {
		diffs = append(diffs, fmt.Sprintf("is entry %d of term %d and type %v, want %d, %d, %v",
			got.Index, got.Term, got.Type, want.Index, want.Term, want.Type))
	}
	if !bytes.Equal(got.Data, want.Data) {
		diffs = append(diffs, fmt.Sprintf("Data is %s, want %s", Shorten(got.Data), Shorten(want.Data)))
	}
	if !bytes.Equal(got.Extensions, want.Extensions) {
		diffs = append(diffs, fmt.Sprintf("Extensions is %s, want %s", Shorten(got.Extensions), Shorten(want.Extensions)))
	}
	if !got.AppendedAt.Equal(want.AppendedAt) { // every server's FSM must see the same time
		diffs = append(diffs, fmt.Sprintf("AppendedAt is %v, want %v", got.AppendedAt, want.AppendedAt))
	}
	return strings.Join(diffs, "; ")
}

// Shorten quotes the beginning of b for an error message.
func Shorten(b []byte) string {
	const enough = 40
	if len(b) <= enough {
		return fmt.Sprintf("%q", b)
	}
	return fmt.Sprintf("%q... (%d bytes)", b[:enough], len(b))
}
