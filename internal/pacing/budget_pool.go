package pacing

import (
	"math"
	"sync/atomic"
)

// This file divides the memory of one process, and its traffic to other hosts, among many Raft
// groups.

// Pool is an amount of memory that many holders share. A holder may take more only while it holds
// less than the pool's free space. No holder waits for another, because a holder that has nothing
// may always take one item of any size. As a result, the pool can exceed its size by one item per
// holder.
//
// Each holder that never releases anything halves the free space, so a few of them leave the others
// only that one item. A pool with a reserve avoids this: see [Pool.Reserve].
type Pool struct{ size, reserve, used atomic.Int64 }

const (
	reserveParts = 64  // a holder may use this part of the free reserve
	leastParts   = 512 // a holder may always use this part of the whole reserve
)

// Reserve adds memory to the pool that is only for small shares. More than a hundred holders must
// get stuck to use most of it. However many do, a holder may still have a 512th of the reserve, by
// which the pool can then exceed its size for each holder.
func (p *Pool) Reserve(bytes int) { p.reserve.Store(int64(bytes)) }

// Resize sets the size of the pool in bytes.
func (p *Pool) Resize(bytes int) { p.size.Store(int64(bytes)) }

// Used returns how many bytes the holders have together.
func (p *Pool) Used() int { return int(p.used.Load()) }

// Share is one holder's part of a Pool. It is not safe for concurrent use. Without a Pool it has no
// limit.
type Share struct {
	Pool *Pool
	held int
}

// Hold records how many bytes the holder has now.
func (s *Share) Hold(bytes int) {
	if s.Pool != nil && bytes != s.held {
		s.Pool.used.Add(int64(bytes - s.held))
		s.held = bytes
	}
}

// OfOthers returns how many bytes the other holders have.
func (s *Share) OfOthers() int {
	if s.Pool == nil {
		return 0
	}
	return s.Pool.Used() - s.held
}

// Limit returns how many bytes this holder may use: half of the pool's bytes that the other holders
// are not using, or its part of the reserve if that is more.
func (s *Share) Limit() int {
	if s.Pool == nil {
		return math.MaxInt
	}
	free, reserve := s.Pool.size.Load()-s.Pool.used.Load()+int64(s.held), s.Pool.reserve.Load()
	return int(max(free/2, min(reserve, reserve+free)/reserveParts, reserve/leastParts))
}

// IsFull reports whether the holder must take no further item.
func (s *Share) IsFull() bool { return s.held > 0 && s.held >= s.Limit() }
