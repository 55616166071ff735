package salvage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
)

// This file reads a segment file of raft-wal. A segment consists of a header followed by frames,
// which are aligned to 8 bytes. Each frame starts with an 8-byte head: byte 0 is the frame's kind,
// and bytes 4 to 7 hold a little-endian number. In a commit frame, that number is the CRC-32C of
// all bytes since the previous commit frame. In other frames, it is the length of the data that
// follows.

const (
	magic       = 0x58eb6b0d
	binaryCodec = 1
	versionAt   = 7
	headerSize  = 32
	frameHead   = 8

	entryFrame  = 1
	indexFrame  = 2
	commitFrame = 3
)

var table = crc32.MakeTable(crc32.Castagnoli)

// hashiwalSegment describes one segment file, as stored in raft-wal's JSON list of segments. The field
// names match the JSON keys.
type hashiwalSegment struct {
	ID, Codec          uint64
	BaseIndex          uint64    // the first entry in the file
	MinIndex, MaxIndex uint64    // the range of the file's entries that have not been deleted
	SealTime           time.Time // zero for the last segment, to which entries are appended
}

func (g *hashiwalSegment) isSealed() bool { return !g.SealTime.IsZero() }

func (g *hashiwalSegment) path(dir string) string {
	return filepath.Join(dir, fmt.Sprintf("%020d-%016x.wal", g.BaseIndex, g.ID))
}

// read returns the encoded entries of a segment, from BaseIndex up to the first wrong checksum. An
// invalid last batch is not an error, because a crash may have interrupted its write.
func (g *hashiwalSegment) read(dir string) (entries [][]byte, err error) {
	name := g.path(dir)
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) && !g.isSealed() && g.MinIndex == g.BaseIndex {
		return nil, fmt.Errorf("%s is missing, which is harmless only if the server crashed before writing the file's first entry: %w", name, ErrUndecided)
	}
	if err != nil {
		return nil, err
	}
	entries, end := readBatches(b)
	switch {
	case hasBatchAfter(b, end):
		return entries, fmt.Errorf("%s is damaged after entry %d; intact data follows the damage, so this is not an interrupted write", name, g.BaseIndex+uint64(len(entries))-1)
	case end == 0:
		return nil, nil
	case b[versionAt] != 0:
		return nil, fmt.Errorf("%s has the unknown format version %d: %w", name, b[versionAt], ErrUndecided)
	case !bytes.HasPrefix(b, g.header()):
		return nil, fmt.Errorf("%s has a header that does not match the list of segments", name)
	}
	return entries, nil
}

func (g *hashiwalSegment) header() (b []byte) {
	for _, n := range []uint64{magic, g.BaseIndex, g.ID, g.Codec} {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	return b
}

// readBatches returns the entries of the intact batches at the start of a segment, and the offset
// where those batches end.
func readBatches(b []byte) (entries [][]byte, end int) {
	committed := 0
	for at := headerSize; at+frameHead <= len(b); {
		kind, number := binary.LittleEndian.Uint32(b[at:]), binary.LittleEndian.Uint32(b[at+4:])
		if kind == commitFrame && at > end && number == crc32.Checksum(b[end:at], table) {
			at += frameHead
			committed, end = len(entries), at
			continue
		}
		if at += frameHead; kind != entryFrame && kind != indexFrame || int64(number) > int64(len(b)-at) {
			break
		}
		if kind == entryFrame {
			entries = append(entries, b[at:at+int(number)])
		}
		at += (int(number) + frameHead - 1) / frameHead * frameHead
	}
	return entries[:committed], end
}

// hasBatchAfter reports whether an intact batch follows the invalid batch that starts at b[broken].
// Each batch is durable before the next is written, so a crash can tear only the last one. An
// intact later batch therefore proves that the file is damaged. The search checksums each byte at
// most once.
func hasBatchAfter(b []byte, broken int) bool {
	start := 0 // the end of the last frame that looks like a commit
	for at := broken; at+frameHead <= len(b); at += frameHead {
		if binary.LittleEndian.Uint32(b[at:]) != commitFrame {
			continue
		}
		if start > 0 && at > start && binary.LittleEndian.Uint32(b[at+4:]) == crc32.Checksum(b[start:at], table) {
			return true
		}
		start = at + frameHead
	}
	return false
}

// decodeEntry decodes a log entry of hashicorp/raft-wal. Index, term and type are varints. Data and
// extensions follow, each with a length prefix, and the time comes last.
func decodeEntry(b []byte, e *raft.Log) (ok bool) {
	var numbers [5]uint64
	var data [2][]byte
	for i := range numbers {
		n, size := binary.Uvarint(b)
		if size <= 0 || i >= 3 && n > uint64(len(b)-size) {
			return false
		}
		numbers[i], b = n, b[size:]
		if i >= 3 {
			data[i-3], b = b[:n:n], b[n:]
		}
	}
	*e = raft.Log{Index: numbers[0], Term: numbers[1], Type: raft.LogType(numbers[2]), Data: data[0], Extensions: data[1]}
	return e.AppendedAt.UnmarshalBinary(b) == nil
}
