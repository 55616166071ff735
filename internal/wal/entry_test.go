package wal

import (
	"bytes"
	"encoding/binary"
	"reflect"
	"testing"

	"github.com/hashicorp/raft"
)

func TestFrameTellsNilFromEmpty(t *testing.T) {
	values := [][]byte{nil, {}, {0}, bytes.Repeat([]byte{0x80}, 128)}
	for _, data := range values {
		for _, extensions := range values {
			want := raft.Log{Index: 1, Term: 2, Data: data, Extensions: extensions}
			frame, err := AppendFrame(nil, &want, 0)
			if err != nil || len(frame) > FrameSize(&want) {
				t.Fatalf("the frame has %d bytes: %v", len(frame), err)
			}
			var got raft.Log
			if err := ParseEntry(frame[FrameHead:], 1, &got); err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%#v comes back as %#v: %v", want, got, err)
			}
			// A reader that ignores the padding finds the same fields.
			fields := frame[FrameHead+9:]
			n, k := binary.Uvarint(fields)
			rest := fields[k+int(n):]
			if !bytes.Equal(fields[k:k+int(n)], extensions) || !bytes.Equal(rest[1+rest[0]:], data) {
				t.Errorf("%#v is stored as %x", want, frame)
			}
		}
	}
}
