package main

import (
	"io"
	"sync/atomic"
)

// errBusy is the error for a write that is refused because the memory budget for uploads is used
// up.
var errBusy = unavailable("too many bytes of values are being written at once: retry later")

// A budget limits the memory used by values that are being uploaded and replicated. It refuses a
// request instead of making it wait, because a waiting request holds memory too.
type budget struct {
	limit int64
	used  atomic.Int64
}

// take reserves n bytes, and reports whether they were available. The caller releases them with
// give.
func (b *budget) take(n int64) bool {
	if b.used.Add(n) > b.limit {
		b.used.Add(-n)
		return false
	}
	return true
}

func (b *budget) give(n int64) { b.used.Add(-n) }

// fits reports whether n bytes are available now, without reserving them.
func (b *budget) fits(n int64) bool { return b.used.Load()+n <= b.limit }

// A countedReader charges a budget for the bytes that it has actually read. It ignores
// Content-Length, because a client can announce a large value and never send it. Read fails with
// errBusy when the budget is used up.
type countedReader struct {
	from   io.Reader
	budget *budget
	taken  int64
}

func (c *countedReader) Read(p []byte) (int, error) {
	n, err := c.from.Read(p)
	if !c.budget.take(int64(n)) {
		return 0, errBusy
	}
	c.taken += int64(n)
	return n, err
}

// giveBack releases all bytes that the reader has reserved.
func (c *countedReader) giveBack() { c.budget.give(c.taken) }
