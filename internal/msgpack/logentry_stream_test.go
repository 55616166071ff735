package msgpack

import (
	"bufio"
	"bytes"
	"reflect"
	"testing"
	"time"
)

func TestBufferedEntryIsReadWholeOrNotAtAll(t *testing.T) {
	for _, data := range [][]byte{nil, {}, []byte("short"), bytes.Repeat([]byte("long"), 200)} {
		entry := LogEntry[uint8]{Index: 1 << 40, Term: 7, Type: 1, Data: data, Extensions: data, AppendedAt: time.Unix(1e9, 5).UTC()}
		encoded := entry.Append(nil, true)
		for arrived := range len(encoded) + 1 {
			r := bufio.NewReader(bytes.NewReader(encoded[:arrived]))
			buffer, _ := r.Peek(arrived)
			want, unread := LogEntry[uint8]{}, arrived
			if arrived == len(encoded) {
				want, unread = entry, 0
			}
			var got LogEntry[uint8]
			isRead := got.ReadBuffered(NewStream(r), 1)
			clear(buffer) // The entry must not share the buffer.
			if isRead != (arrived == len(encoded)) || r.Buffered() != unread || !reflect.DeepEqual(got, want) {
				t.Fatalf("%d of %d bytes gave %v and %+v, and left %d", arrived, len(encoded), isRead, got, r.Buffered())
			}
		}
	}
}
