// Package logentry encodes log entries. Messages and database files use the same encoding.
package logentry

import (
	"time"

	"github.com/hashicorp/raft/internal/msgpack"
)

// Entry has the fields of a raft.Log in their order, so that a *raft.Log converts to an
// *Entry[raft.LogType]. Package raft imports this one, which therefore cannot name its types.
type Entry[Type ~uint8] struct {
	Index      uint64
	Term       uint64
	Type       Type
	Data       []byte
	Extensions []byte
	AppendedAt time.Time
}

// Append appends the encoding of e: the msgpack map of its fields in the order of their names,
// which is what go-msgpack makes of a raft.Log by reflection. newTime chooses the newer of the
// two formats of times, see [msgpack.AppendTimestamp].
func (e *Entry[Type]) Append(b []byte, newTime bool) []byte {
	b = msgpack.AppendMapHeader(b, 6)
	b = msgpack.AppendString(b, "AppendedAt")
	if newTime {
		b = msgpack.AppendTimestamp(b, e.AppendedAt)
	} else {
		b = msgpack.AppendTime(b, e.AppendedAt)
	}
	b = msgpack.AppendString(b, "Data")
	b = msgpack.AppendBytes(b, e.Data)
	b = msgpack.AppendString(b, "Extensions")
	b = msgpack.AppendBytes(b, e.Extensions)
	b = msgpack.AppendString(b, "Index")
	b = msgpack.AppendUint(b, e.Index)
	b = msgpack.AppendString(b, "Term")
	b = msgpack.AppendUint(b, e.Term)
	b = msgpack.AppendString(b, "Type")
	return msgpack.AppendUint(b, uint64(e.Type))
}
