// Package inflate decompresses data in the deflate format (RFC 1951) from one byte slice into another. It is about
// twice as fast as package flate, because flate must take care never to read past the end of the compressed data.
package inflate

import (
	"encoding/binary"
	"errors"
)

// ErrCorrupt reports input that is not valid deflate data, has trailing bytes, or decompresses to more than the output can
// hold.
var ErrCorrupt = errors.New("the compressed data is corrupt")

// Slack is the number of spare bytes that [Decoder.Expand] needs after the end of its output. It allows for the longest
// match (258 bytes), which is copied 8 bytes at a time.
const Slack = 258 + 8

// Decoder holds the Huffman tables for decompression. It is not safe for concurrent use. The zero value is ready for use.
type Decoder struct {
	in                  input
	literals, distances code
}

// Expand expands src into dst, and returns the length of the result, which is at most len(dst) - Slack.
func (d *Decoder) Expand(dst, src []byte) (n int, err error) {
	d.in = input{src: src}
	for isLast, ok := false, true; !isLast; {
		isLast = d.in.take(1) == 1
		switch d.in.take(2) {
		case 0:
			n, ok = d.copyStored(dst, n)
		case 1:
			d.setFixedCodes()
			n, ok = d.expandBlock(dst, n)
		case 2:
			if ok = d.readCodes(); ok {
				n, ok = d.expandBlock(dst, n)
			}
		default:
			ok = false
		}
		if !ok || d.in.used() > len(src) {
			return 0, ErrCorrupt
		}
	}
	if d.in.used() != len(src) {
		return 0, ErrCorrupt
	}
	return n, nil
}

// input reads src as a stream of bits, starting with the lowest bit of each byte. Reads past the end of src return zeros.
type input struct {
	src   []byte
	next  int    // the offset of the first input byte that is not loaded yet
	bits  uint64 // the next bits
	count uint   // how many bits are loaded
}

// load refills the bit buffer of an input to at least 56 bits, which is enough to decode a match. It takes and returns
// the fields of type input as separate values, so that they can stay in registers.
func load(src []byte, next int, bits uint64, count uint) (int, uint64, uint) {
	var word uint64
	if next+8 <= len(src) {
		word = binary.LittleEndian.Uint64(src[next:])
	} else {
		for i := len(src) - 1; i >= next; i-- {
			word = word<<8 | uint64(src[i])
		}
	}
	return next + int(63-count)>>3, bits | word<<(count&63), count | 56
}

// peek returns at least the next 56 bits of the input, without consuming them.
func (in *input) peek() uint64 {
	in.next, in.bits, in.count = load(in.src, in.next, in.bits, in.count)
	return in.bits
}

func (in *input) take(n uint) int {
	value := in.peek() & (1<<n - 1)
	in.bits, in.count = in.bits>>n, in.count-n
	return int(value)
}

// used returns the number of input bytes that have been consumed, wholly or in part.
func (in *input) used() int { return in.next - int(in.count/8) }

func (d *Decoder) copyStored(dst []byte, n int) (int, bool) {
	d.in.take(d.in.count % 8)
	length, inverse := d.in.take(16), d.in.take(16)
	from := d.in.used()
	if length != inverse^0xffff || from+length > len(d.in.src) || n+length > len(dst)-Slack {
		return 0, false
	}
	d.in = input{src: d.in.src, next: from + length}
	return n + copy(dst[n:], d.in.src[from:from+length]), true
}

func (d *Decoder) setFixedCodes() {
	lengths := make([]uint8, 0, len(literalSymbols)+len(distanceSymbols))
	for _, run := range [][2]uint8{{144, 8}, {112, 9}, {24, 7}, {8, 8}, {32, 5}} {
		for range run[0] {
			lengths = append(lengths, run[1])
		}
	}
	d.literals.set(lengths[:len(literalSymbols)], literalSymbols[:])
	d.distances.set(lengths[len(literalSymbols):], distanceSymbols[:])
}

// readCodes reads the codes at the head of a block (section 3.2.7).
func (d *Decoder) readCodes() bool {
	literals, distances, listed := d.in.take(5)+257, d.in.take(5)+1, d.in.take(4)+4
	var ofLengths [19]uint8
	for _, symbol := range []int{16, 17, 18, 0, 8, 7, 9, 6, 10, 5, 11, 4, 12, 3, 13, 2, 14, 1, 15}[:listed] {
		ofLengths[symbol] = uint8(d.in.take(3))
	}
	c := &d.distances // use the distance table as scratch space; it is not needed until the code lengths have been read
	if literals > 286 || distances > 30 || !c.set(ofLengths[:], literalSymbols[:]) {
		return false
	}
	lengths := make([]uint8, 0, 512)
	for len(lengths) < literals+distances {
		s := c.find(d.in.peek())
		d.in.take(s.length())
		length, times := uint8(0), 1
		switch {
		case s&isLiteral == 0, s.value() == 16 && len(lengths) == 0:
			return false
		case s.value() < 16:
			length = uint8(s.value())
		case s.value() == 16:
			length, times = lengths[len(lengths)-1], 3+d.in.take(2)
		case s.value() == 17:
			times = 3 + d.in.take(3)
		default:
			times = 11 + d.in.take(7)
		}
		for range times {
			lengths = append(lengths, length)
		}
	}
	return len(lengths) == literals+distances && d.literals.set(lengths[:literals], literalSymbols[:]) && d.distances.set(lengths[literals:], distanceSymbols[:])
}

// expandBlock decodes the literals and matches of one block into dst, starting at offset n. It returns the new length of
// the output.
func (d *Decoder) expandBlock(dst []byte, n int) (int, bool) {
	src, next, bits, count := d.in.src, d.in.next, d.in.bits, d.in.count
	for n <= len(dst)-Slack {
		if count < 48 {
			next, bits, count = load(src, next, bits, count)
		}
		s := d.literals.short[bits%shortCodes]
		for s&isLiteral != 0 && count >= maxLength { // this loop writes at most 50 bytes, so it stays within Slack
			bits, count = bits>>s.length(), count-s.length()
			dst[n] = byte(s.value())
			n++
			s = d.literals.short[bits%shortCodes]
		}
		next, bits, count = load(src, next, bits, count)
		if s = d.literals.short[bits%shortCodes]; s == 0 {
			s = d.literals.findLong(bits)
		}
		bits, count = bits>>s.length(), count-s.length()
		if s&isLiteral != 0 {
			dst[n] = byte(s.value())
			n++
			continue
		}
		if s&isMatch == 0 || n > len(dst)-Slack {
			d.in = input{src, next, bits, count}
			return n, s&isEnd != 0 && n <= len(dst)-Slack
		}
		end := n + s.value() + int(bits&(1<<s.extra()-1))
		bits, count = bits>>s.extra(), count-s.extra()
		if s = d.distances.short[bits%shortCodes]; s == 0 {
			s = d.distances.findLong(bits)
		}
		bits, count = bits>>s.length(), count-s.length()
		distance := s.value() + int(bits&(1<<s.extra()-1))
		bits, count = bits>>s.extra(), count-s.extra()
		if s&isMatch == 0 || distance > n {
			return 0, false
		}
		if distance >= 8 {
			for ; n < end; n += 8 {
				binary.LittleEndian.PutUint64(dst[n:], binary.LittleEndian.Uint64(dst[n-distance:]))
			}
		} else {
			for from := n - distance; n < end; {
				n += copy(dst[n:end], dst[from:n])
			}
		}
		n = end
	}
	return 0, false
}
