package archive

import (
	"bytes"
	"compress/flate"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"runtime"
	"slices"
	"sync"
)

// A gzip file may be a series of members, each with a header and a checksum (RFC 1952). This
// package writes one member for each block of the tar file, and notes the member's length in an
// extra field of its header. That lets several cores compress or expand one archive in parallel.

const (
	maxStored = 1<<16 - 1 // the maximum size of one uncompressed deflate block
	blockSize = 4 * maxStored

	// memberHeader is the size of memberMark, 8 bytes of the gzip extra field, and the header's
	// checksum.
	memberHeader = len(memberMark) + 8 + 2

	memberTrailer = 8
	storedHeader  = 5
	maxMember     = 2 * blockSize

	// memberMark is the start of every gzip member that this package writes. Its bytes declare
	// deflate compression, a header checksum, no timestamp, and an extra field named "RL". That
	// field holds the member's length and a checksum of the compressed bytes after the header.
	// gzip's own checksum covers only the decompressed bytes, so it misses damage that leaves them
	// unchanged.
	memberMark = "\x1f\x8b\x08\x06\x00\x00\x00\x00\x00\xff" + "\x0c\x00" + "RL\x08\x00"
)

// blocksAtOnce returns how many blocks of one archive are compressed or expanded in parallel.
func blocksAtOnce() int { return min(runtime.GOMAXPROCS(0)+1, 8) }

// block holds a part of the tar file in both forms: plain, and compressed as a gzip member. A
// goroutine computes one form from the other.
type block struct {
	plain  []byte
	member bytes.Buffer
	err    error
	done   sync.WaitGroup
}

var (
	// blocks holds buffers with one spare byte, which shows a member that is too long.
	blocks = sync.Pool{New: func() any { return &block{plain: make([]byte, 0, blockSize+1)} }}

	inflaters = sync.Pool{New: func() any { return flate.NewReader(nil) }}
	deflaters = sync.Pool{New: func() any {
		w, _ := flate.NewWriter(nil, flate.BestSpeed) // fails only for an unknown level
		return w
	}}
)

func newBlock() *block {
	b := blocks.Get().(*block)
	b.plain, b.err = b.plain[:0], nil
	b.member.Reset()
	return b
}

// pack encodes the block's plain bytes as a gzip member, without compression if isStored is set.
// Writes to its buffer can't fail.
func (b *block) pack(isStored bool) {
	b.member.Write(make([]byte, memberHeader))
	if isStored {
		b.store()
	} else {
		w := deflaters.Get().(*flate.Writer)
		w.Reset(&b.member)
		_, _ = w.Write(b.plain)
		_ = w.Close()
		deflaters.Put(w)
	}
	b.member.Write(b.trailer())
	copy(b.member.Bytes(), headerOf(b.member.Bytes()))
}

// store appends the plain bytes in deflate's uncompressed form. Package flate is not used, because
// the length of its output cannot be predicted.
func (b *block) store() {
	left := len(b.plain)
	for part := range slices.Chunk(b.plain, maxStored) {
		var isLast byte
		if left -= len(part); left == 0 {
			isLast = 1
		}
		b.member.WriteByte(isLast)
		_ = binary.Write(&b.member, binary.LittleEndian, [2]uint16{uint16(len(part)), ^uint16(len(part))})
		b.member.Write(part)
	}
}

// storedLength returns the total length of the gzip members that hold the given number of bytes
// without compression.
func storedLength(plain int64) int64 {
	return plain + parts(plain, maxStored)*storedHeader + parts(plain, blockSize)*int64(memberHeader+memberTrailer)
}

func headerOf(member []byte) []byte {
	header := binary.LittleEndian.AppendUint32([]byte(memberMark), uint32(len(member)))
	header = binary.LittleEndian.AppendUint32(header, crc32.ChecksumIEEE(member[memberHeader:]))
	return binary.LittleEndian.AppendUint16(header, uint16(crc32.ChecksumIEEE(header)))
}

// lengthIn returns the length of the gzip member that begins with header, or 0 if another program
// wrote that member.
func lengthIn(header []byte) int {
	if len(header) < memberHeader || !bytes.HasPrefix(header, []byte(memberMark)) {
		return 0
	}
	length := binary.LittleEndian.Uint32(header[len(memberMark):])
	isIntact := binary.LittleEndian.Uint16(header[memberHeader-2:]) == uint16(crc32.ChecksumIEEE(header[:memberHeader-2]))
	if !isIntact || length < uint32(memberHeader+memberTrailer) || length > maxMember {
		return 0
	}
	return int(length)
}

// errCorrupt reports a member that is not valid deflate data, has trailing bytes, or expands to
// more than a block.
var errCorrupt = errors.New("the compressed data is corrupt")

// unpack decompresses the block's gzip member into its plain bytes, or sets b.err.
func (b *block) unpack() {
	member := b.member.Bytes()
	packed := bytes.NewReader(member[memberHeader : len(member)-memberTrailer])
	r := inflaters.Get().(io.Reader)
	defer inflaters.Put(r)
	// packed is an io.ByteReader, so r reads no byte too many.
	err := r.(flate.Resetter).Reset(packed, nil)
	for n := 0; err == nil && len(b.plain) <= blockSize; b.plain = b.plain[:len(b.plain)+n] {
		n, err = r.Read(b.plain[len(b.plain) : blockSize+1])
	}
	switch {
	case err != io.EOF || packed.Len() > 0 || len(b.plain) > blockSize:
		b.err = errCorrupt
	case !bytes.HasPrefix(member, headerOf(member)) || !bytes.HasSuffix(member, b.trailer()):
		b.err = gzip.ErrChecksum
	}
}

// trailer returns the end of the member: the checksum and the length of the plain bytes.
func (b *block) trailer() []byte {
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(nil, crc32.ChecksumIEEE(b.plain)), uint32(len(b.plain)))
}
