package snapdir

import (
	"encoding/binary"
	"hash/crc64"

	"golang.org/x/sys/cpu"
)

// A CRC is the remainder of a polynomial division. In that polynomial, moving a block d bits
// towards the start multiplies the block by x^d. A block can therefore be folded without changing
// the CRC: it is multiplied by the remainder of x^d, and added to the block that lies d bits later.
// Folding 16 bytes takes two multiplications, and four folds can run independently (V. Gopal et
// al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction", Intel, 2009).

// canFold reports whether the processor has carry-less multiplication.
var canFold = cpu.X86.HasPCLMULQDQ

// foldBlock is the number of bytes that one iteration of the assembly CRC loop consumes.
const foldBlock = 64

// foldFactors are the multipliers for folding the two halves of a 16-byte block: one pair for a
// distance of 512 bits, and one pair for 128 bits. Each is x^n modulo the polynomial. The exponents
// are one less than a multiple of 64, because the reversed bit order shifts each product by one
// bit.
var foldFactors = [4]uint64{remainderOf(512 + 63), remainderOf(512 - 1), remainderOf(128 + 63), remainderOf(128 - 1)}

// remainderOf returns x^n modulo the polynomial. The highest bit is the coefficient of x^0.
func remainderOf(n int) uint64 {
	r := uint64(1) << 63
	for range n {
		carry := r & 1
		r = r>>1 ^ crc64.ECMA*carry
	}
	return r
}

// foldBlocks folds p, with state added to its first 8 bytes, into 16 bytes that have the same
// remainder. The length of p must be a positive multiple of foldBlock.
//
//go:noescape
func foldBlocks(state uint64, factors *[4]uint64, p []byte) (first, last uint64)

// foldPiece is the maximum number of bytes passed to one call of the assembly CRC routine. Such a
// call takes a few microseconds. Go can't preempt assembly, so a longer call would prolong every
// stop-the-world pause.
const foldPiece = 64 << 10

// fold adds all whole 64-byte blocks of p to a CRC by carry-less multiplication, and returns the
// new CRC and the rest of p.
func fold(crc uint64, p []byte) (uint64, []byte) {
	for len(p) >= foldBlock {
		n := min(len(p)/foldBlock*foldBlock, foldPiece)
		first, last := foldBlocks(^crc, &foldFactors, p[:n])
		var sum [16]byte
		binary.LittleEndian.PutUint64(sum[:], first)
		binary.LittleEndian.PutUint64(sum[8:], last)
		crc, p = crc64.Update(^uint64(0), table, sum[:]), p[n:]
	}
	return crc, p
}
