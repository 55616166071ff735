package salvage

import (
	"encoding/binary"
	"hash/crc32"
	"testing"

	"github.com/hashicorp/raft"
)

// The tests that read files written by hashicorp/raft-wal are in testing/suites/compat, because
// that module may import hashicorp/raft-wal.

// Reading a segment with arbitrary content never panics, and never returns an entry from beyond the
// intact batches.
func FuzzSegment(f *testing.F) {
	b := append(new(hashiwalSegment).header(), entryFrame, 0, 0, 0, 7, 0, 0, 0, 1, 1, 0, 1, 'x', 0, 1, 0)
	f.Add(binary.LittleEndian.AppendUint32(append(b, commitFrame, 0, 0, 0), crc32.Checksum(b, table)))
	f.Add(append(new(hashiwalSegment).header(), entryFrame, 0, 0, 0, 0xff, 0xff, 0xff, 0xff))
	f.Add([]byte{1, 1, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		entries, end := readBatches(b)
		size := 0
		for _, entry := range entries {
			size += frameHead + len(entry)
		}
		if size > end || end > len(b) {
			t.Errorf("%d bytes of entries in batches that end at %d of %d", size, end, len(b))
		}
		hasBatchAfter(b, end)
		if e := new(raft.Log); decodeEntry(b, e) && len(e.Data)+len(e.Extensions) > len(b) {
			t.Errorf("%d bytes are decoded to %+v", len(b), e)
		}
	})
}
