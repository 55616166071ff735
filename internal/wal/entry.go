package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"math/bits"
	"time"

	"github.com/hashicorp/raft"
)

// CheckFollows returns an error unless logs, which is not empty, has consecutive indexes that begin
// with next. A next of 0 stands for an empty log, which may begin anywhere.
func CheckFollows(logs []*raft.Log, next uint64) error {
	if next > 0 && logs[0].Index != next {
		return fmt.Errorf("entry %d does not follow the last entry, %d; to overwrite entries, delete them first", logs[0].Index, next-1)
	}
	for i, e := range logs {
		if e.Index == 0 || e.Index == math.MaxUint64 || e.Index != logs[0].Index+uint64(i) {
			return fmt.Errorf("entry %d cannot be at position %d of a batch that begins with index %d: indexes must be consecutive, from 1 to 2^64-2", e.Index, i+1, logs[0].Index)
		}
	}
	return nil
}

// IsVital reports whether entries may use the disk space that is reserved for votes. No-ops may use
// it, because a new leader cannot commit until its no-op is stored, and without commits the log
// cannot be compacted to free space. Configuration entries may use it too, so that a server with a
// full disk can be removed.
func IsVital(logs []*raft.Log) bool {
	for _, e := range logs {
		if e.Type != raft.LogNoop && e.Type != raft.LogConfiguration {
			return false
		}
	}
	return true
}

// FrameSize returns an upper bound for the bytes that a log entry takes in a segment file.
func FrameSize(e *raft.Log) int { return FrameHead + 40 + len(e.Extensions) + len(e.Data) }

// Fitting returns the number n of leading entries whose encoding fits into limit bytes, and an
// upper bound for their encoded size. The first entry is always included, even if it exceeds the
// limit.
func Fitting(logs []*raft.Log, limit int) (n, size int) {
	for n < len(logs) && (n == 0 || size+FrameSize(logs[n]) <= limit) {
		size += FrameSize(logs[n])
		n++
	}
	return n, size
}

// AppendFrame appends the stored form of a log entry, called a frame, to b: its length, a checksum
// seeded with salt, and its fields except for the index.
func AppendFrame(b []byte, e *raft.Log, salt uint64) ([]byte, error) {
	at := len(b)
	b = append(b, make([]byte, FrameHead)...)
	b = binary.LittleEndian.AppendUint64(b, e.Term)
	b = append(b, byte(e.Type))
	b = binary.AppendUvarint(b, uint64(len(e.Extensions)))
	for range paddingOf(e) {
		b[len(b)-1] |= 0x80
		b = append(b, 0)
	}
	b = append(b, e.Extensions...)
	stamp := len(b)
	b = append(b, 0)
	b, err := e.AppendedAt.AppendBinary(b)
	if err != nil { // an offset from UTC that is out of range
		b, _ = e.AppendedAt.UTC().AppendBinary(b[:stamp+1])
	}
	b[stamp] = byte(len(b) - stamp - 1)
	b = append(b, e.Data...)
	content := b[at+FrameHead:]
	if uint64(len(content)) > maxFrame {
		return nil, fmt.Errorf("entry %d has %d bytes, more than %d", e.Index, len(content), uint64(maxFrame))
	}
	binary.LittleEndian.PutUint32(b[at:], uint32(len(content)))
	binary.LittleEndian.PutUint32(b[at+4:], FrameSum(content, e.Index, salt))
	return b, nil
}

// A frame says which of its empty fields are not nil by the number of needless bytes in the uvarint
// for the length of Extensions. That number is a sum of these flags. The bytes don't change the
// uvarint's value, so a release that does not count them reads the entry too, with nil fields.
const (
	emptyData       = 1
	emptyExtensions = 2
)

// paddingOf returns the flags for e.
func paddingOf(e *raft.Log) (flags int) {
	if e.Data != nil && len(e.Data) == 0 {
		flags |= emptyData
	}
	if e.Extensions != nil && len(e.Extensions) == 0 {
		flags |= emptyExtensions
	}
	return flags
}

// FrameSum returns the CRC-32C of an encoded log entry, seeded with its index and salt.
func FrameSum(content []byte, index, salt uint64) uint32 {
	return crc32.Update(seed(salt, index), table, content)
}

// FrameSyndrome returns the XOR of a frame's computed and stored checksums, which is 0 if the frame
// is intact.
func FrameSyndrome(frame []byte, index, salt uint64) uint32 {
	return FrameSum(frame[FrameHead:], index, salt) ^ binary.LittleEndian.Uint32(frame[4:])
}

// maxFrame is the maximum size in bytes of an encoded log entry. It keeps offsets and lengths
// within 32 bits.
const maxFrame = 2 << 30

// CutFrame verifies the length and checksum of the stored log entry at the start of b, and returns
// its encoded fields and the bytes after it, or ErrTorn. index and salt seed the checksum.
func CutFrame(b []byte, index, salt uint64) (content, rest []byte, err error) {
	if len(b) < FrameHead {
		return nil, nil, ErrTorn
	}
	n := uint64(binary.LittleEndian.Uint32(b))
	if n > uint64(len(b)-FrameHead) {
		return nil, nil, ErrTorn
	}
	content, rest = b[FrameHead:FrameHead+n], b[FrameHead+n:]
	if FrameSum(content, index, salt) != binary.LittleEndian.Uint32(b[4:]) {
		return nil, nil, ErrTorn
	}
	return content, rest, nil
}

// ErrBadEntry reports an entry that cannot be decoded.
var ErrBadEntry = errors.New("the entry is malformed although its checksum is right")

// ParseEntry decodes the stored form of a log entry into e, whose Data and Extensions then alias b.
func ParseEntry(b []byte, index uint64, e *raft.Log) error {
	if len(b) < 9 {
		return ErrBadEntry
	}
	l := raft.Log{Index: index, Term: binary.LittleEndian.Uint64(b), Type: raft.LogType(b[8])}
	b = b[9:]
	n, k := binary.Uvarint(b)
	if k <= 0 || n >= uint64(len(b)-k) { // at least one byte must follow the extensions
		return ErrBadEntry
	}
	padding := k - (bits.Len64(n|1)+6)/7
	b = b[k:]
	if n > 0 || padding&emptyExtensions != 0 {
		l.Extensions = b[:n:n]
	}
	b = b[n:]
	stamp := int(b[0])
	if stamp > len(b)-1 {
		return ErrBadEntry
	}
	if err := l.AppendedAt.UnmarshalBinary(b[1 : 1+stamp]); err != nil {
		return fmt.Errorf("%w: %w", ErrBadEntry, err)
	}
	if b = b[1+stamp:]; len(b) > 0 || padding&emptyData != 0 {
		l.Data = b[:len(b):len(b)]
	}
	if l.AppendedAt.IsZero() {
		l.AppendedAt = time.Time{}
	}
	*e = l
	return nil
}
