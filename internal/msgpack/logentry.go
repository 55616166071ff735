package msgpack

import (
	"bufio"
	"time"
)

// This file encodes log entries. Messages and database files use the same encoding.

// LogEntry has the same fields as raft.Log, in the same order, so that a *raft.Log can be converted to
// an *Entry[raft.LogType]. This package cannot use raft's types directly, because package raft
// imports it.
type LogEntry[Type ~uint8] struct {
	Index      uint64
	Term       uint64
	Type       Type
	Data       []byte
	Extensions []byte
	AppendedAt time.Time
}

// Append appends the encoding of e to b: a msgpack map of e's fields, sorted by name. go-msgpack
// produces the same bytes for a raft.Log. newTime selects the newer of the two time formats; see
// [msgpack.AppendTimestamp].
func (e *LogEntry[Type]) Append(b []byte, newTime bool) []byte {
	return e.appendAfterData(AppendBytes(e.appendBeforeData(b, newTime), e.Data))
}

// maxOverhead is an upper bound for the bytes of an encoded entry, not counting its Data and
// Extensions.
const maxOverhead = 128

// Write writes to w the same bytes that Append produces, or a msgpack nil for a nil entry. Write
// needs no temporary buffer: e.Data is copied straight into w's buffer, or bypasses that buffer if
// it is large. A write error is reported by w.Flush.
func (e *LogEntry[Type]) Write(w *bufio.Writer, newTime bool) {
	if w.Available() < maxOverhead {
		_ = w.Flush()
	}
	switch {
	case e == nil:
		_, _ = w.Write(AppendNil(w.AvailableBuffer()))
	case e.Data == nil || len(e.Data)+maxOverhead <= w.Available():
		_, _ = w.Write(e.Append(w.AvailableBuffer(), newTime))
	default:
		_, _ = w.Write(AppendBytesHeader(e.appendBeforeData(w.AvailableBuffer(), newTime), len(e.Data)))
		_, _ = w.Write(e.Data)
		_, _ = w.Write(e.appendAfterData(w.AvailableBuffer()))
	}
}

// The msgpack map keys of an entry, already encoded. Each consists of a length byte and the field's
// name.
const (
	keyAppendedAt = "\xaaAppendedAt"
	keyData       = "\xa4Data"
	keyExtensions = "\xaaExtensions"
	keyIndex      = "\xa5Index"
	keyTerm       = "\xa4Term"
	keyType       = "\xa4Type"
)

func (e *LogEntry[Type]) appendBeforeData(b []byte, newTime bool) []byte {
	b = append(AppendMapHeader(b, 6), keyAppendedAt...)
	if newTime {
		b = AppendTimestamp(b, e.AppendedAt)
	} else {
		b = AppendTime(b, e.AppendedAt)
	}
	return append(b, keyData...)
}

func (e *LogEntry[Type]) appendAfterData(b []byte) []byte {
	b = AppendBytes(append(b, keyExtensions...), e.Extensions)
	b = AppendUint(append(b, keyIndex...), e.Index)
	b = AppendUint(append(b, keyTerm...), e.Term)
	return AppendUint(append(b, keyType...), uint64(e.Type))
}
