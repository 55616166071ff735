package inflate

import "math/bits"

// symbol packs the meaning of a Huffman code word into 32 bits. Bits 0 to 3 hold the word's length. Bits 4 to 7 hold
// the number of extra bits that follow the word in the input. The flags for the symbol's kind start at bit 8, and the
// upper 16 bits hold a value. A symbol without any of the flags is invalid.
type symbol uint32

const (
	isLiteral symbol = 1 << (8 + iota) // the value is a byte
	isMatch                            // the value and the extra bits add up to a length or a distance
	isEnd                              // the block ends
)

func (s symbol) length() uint { return uint(s & 15) }
func (s symbol) extra() uint  { return uint(s >> 4 & 15) }
func (s symbol) value() int   { return int(s >> 16) }

var literalSymbols, distanceSymbols = alphabets()

// alphabets returns the literal/length and the distance symbols of RFC 1951, section 3.2.5. Their code lengths are not set.
func alphabets() (literals [288]symbol, distances [32]symbol) {
	for b := range symbol(256) {
		literals[b] = b<<16 | isLiteral
	}
	// Each symbol stands for a range of values, which begins where the previous range ends. The first 2*step ranges hold
	// one value each. After that, the size of the ranges doubles every step symbols.
	ranges := func(symbols []symbol, value, step int) {
		for i := range symbols {
			extra := max(i/step-1, 0)
			symbols[i] = symbol(value<<16|extra<<4) | isMatch
			value += 1 << extra
		}
	}
	ranges(literals[257:285], 3, 4)
	ranges(distances[:30], 1, 2)
	literals[256], literals[285] = isEnd, 258<<16|isMatch
	return literals, distances
}

const (
	maxLength  = 15 // the maximum length of a code word, in bits
	maxShort   = 11
	shortCodes = 1 << maxShort
)

// code is a canonical Huffman code (section 3.2.2).
type code struct {
	short  [shortCodes]symbol // a lookup table indexed by the next maxShort input bits; 0 if the code word is longer than that
	counts [maxLength + 1]int // the number of words of each length
	sorted [288]symbol        // the symbols in the order of their code words
}

// set builds the Huffman code from the length of each symbol's code word; a length of 0 means that the symbol is
// unused. Like package flate, set refuses an incomplete code, unless the code is empty or consists of a single one-bit
// word.
func (c *code) set(lengths []uint8, symbols []symbol) bool {
	*c = code{}
	for _, length := range lengths {
		c.counts[length]++
	}
	var word, place [maxLength + 2]int // the next word of each length, and its place in sorted
	for length := 1; length <= maxLength; length++ {
		word[length+1], place[length+1] = 2*(word[length]+c.counts[length]), place[length]+c.counts[length]
	}
	if words := place[maxLength+1]; word[maxLength+1] != 2<<maxLength && (words > 1 || words != c.counts[1]) {
		return false
	}
	for i, length := range lengths {
		if length == 0 {
			continue
		}
		s := symbols[i] | symbol(length)
		c.sorted[place[length]] = s
		for next := int(bits.Reverse16(uint16(word[length])) >> (16 - length)); length <= maxShort && next < shortCodes; next += 1 << length {
			c.short[next] = s
		}
		word[length]++
		place[length]++
	}
	return true
}

// find returns the symbol with which the input begins.
func (c *code) find(input uint64) symbol {
	if s := c.short[input%shortCodes]; s != 0 {
		return s
	}
	return c.findLong(input)
}

// findLong returns the symbol with which the input begins, by reading bit by bit. It handles the code words that are
// too long for the table.
func (c *code) findLong(input uint64) symbol {
	rank, shorter := 0, 0 // the word's rank among those of its length, and the number of shorter words
	for _, count := range c.counts[1:] {
		if rank, input = 2*rank+int(input&1), input>>1; rank < count {
			return c.sorted[shorter+rank]
		}
		rank, shorter = rank-count, shorter+count
	}
	return 0
}
