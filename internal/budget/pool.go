// Package budget divides the memory of one process, and its traffic to other hosts, among many Raft groups.
package budget

import (
	"math"
	"sync/atomic"
)

// Pool is an amount of memory that many holders share. A holder may take more only while it holds less than the pool's free
// space. Therefore even holders that never release anything leave room for the others. No holder waits for another, because
// a holder that has nothing may always take one item of any size. As a result, the pool can exceed its size by at most one
// item per holder.
type Pool struct{ size, used atomic.Int64 }

// Resize sets the size of the pool in bytes.
func (p *Pool) Resize(bytes int) { p.size.Store(int64(bytes)) }

// Used returns how many bytes the holders have together.
func (p *Pool) Used() int { return int(p.used.Load()) }

// Share is one holder's part of a Pool. It is not safe for concurrent use. Without a Pool it has no limit.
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

// Limit returns how many bytes this holder may use: half of the pool's bytes that the other holders are not using.
func (s *Share) Limit() int {
	if s.Pool == nil {
		return math.MaxInt
	}
	return max(int(s.Pool.size.Load()-s.Pool.used.Load())+s.held, 0) / 2
}

// IsFull reports whether the holder must take no further item.
func (s *Share) IsFull() bool { return s.held > 0 && s.held >= s.Limit() }
