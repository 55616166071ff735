package raftboltdb

import (
	"io"
	"slices"
)

// This file brings the pages that are in use into the page cache. verify and the node read them in
// tree order, which in all but a new file is random on disk. A file never shrinks, so most of its
// pages may be free. Only a closed file lists those, but the branches of a tree always name the
// pages below them. Each level of a tree is therefore requested at once, in the order of the file.
//
// The file is not verified yet. A damaged page ends the prefetch of its tree, and verify reports
// the damage.

// overflowSamples is how many pages of a level show how long its pages are.
const overflowSamples = 16

// prefetcher requests the pages of a file. A page is marked as seen once a branch has named it.
type prefetcher struct {
	*pages

	// request starts to read a part of the file. It returns false once requests are useless.
	request func(at, size int64) bool
}

// prefetch requests the pages of a file's buckets.
func prefetch(f io.ReaderAt, request func(at, size int64) bool) {
	file, newest, err := openPages(f)
	if err != nil {
		return
	}
	p := prefetcher{file, request}
	for _, root := range p.bucketRoots(newest.root) {
		level := []uint64{root}
		for len(level) > 0 && p.requestLevel(level) {
			level = p.children(level)
		}
	}
}

// bucketRoots returns the root pages of the buckets that the leaf id lists.
func (p prefetcher) bucketRoots(id uint64) (roots []uint64) {
	p.eachElement(id, leafPage, func(n node, e element) {
		if head, err := n.bytes(e.value, bucketHead); err == nil && e.bucket && p.claim(order.Uint64(head)) {
			roots = append(roots, order.Uint64(head))
		}
	})
	return roots
}

// children returns the next level of a tree, sorted, or nil below the leaves.
func (p prefetcher) children(level []uint64) (below []uint64) {
	for _, id := range level {
		isBranch := p.eachElement(id, branchPage, func(_ node, e element) {
			if p.claim(e.child) {
				below = append(below, e.child)
			}
		})
		if !isBranch {
			return nil
		}
	}
	slices.Sort(below)
	return below
}

// eachElement calls visit with the elements of a page. It returns false if the page is damaged or
// of another kind.
func (p prefetcher) eachElement(id uint64, kind uint16, visit func(node, element)) bool {
	b, length, err := p.load(id, 0)
	if err != nil || order.Uint16(b[8:]) != kind {
		return false
	}
	n := node{p.pages, b, int64(id) * p.size, length}
	for i := range int(order.Uint16(b[10:])) {
		e, err := n.element(i, kind)
		if err != nil {
			return false
		}
		visit(n, e)
	}
	return true
}

// claim marks a page as seen. It returns false if the page does not exist or was seen before.
func (p prefetcher) claim(id uint64) bool {
	if id >= p.end || p.seen[id] {
		return false
	}
	p.seen[id] = true
	return true
}

// requestLevel requests sorted pages with their overflow pages, and reports whether further
// requests are of use.
//
// Only a page's own header has the number of its overflow pages, and reading every header first
// would take a small request for each page. A gap between two pages therefore counts as overflow if
// a sampled page has as much. The headers before the longer gaps are read afterwards.
func (p prefetcher) requestLevel(level []uint64) bool {
	var usual uint64
	for i := 0; i < len(level); i += len(level)/overflowSamples + 1 {
		usual = max(usual, p.overflowOf(level[i]))
	}
	var beforeGaps []uint64
	first := level[0]
	for i, id := range level {
		if i+1 < len(level) && level[i+1]-id-1 <= usual {
			continue
		}
		if !p.requestPages(first, id+1-first) {
			return false
		}
		if id+1 < p.end && !p.seen[id+1] {
			beforeGaps = append(beforeGaps, id)
		}
		if i+1 < len(level) {
			first = level[i+1]
		}
	}
	for _, id := range beforeGaps {
		if !p.requestPages(id+1, p.overflowOf(id)) {
			return false
		}
	}
	return true
}

func (p prefetcher) requestPages(first, count uint64) bool {
	return p.request(int64(first)*p.size, int64(count)*p.size)
}

// overflowOf returns the number of a page's overflow pages, or 0 if the page is damaged.
func (p prefetcher) overflowOf(id uint64) uint64 {
	_, length, err := p.load(id, 0)
	if err != nil {
		return 0
	}
	return uint64(length/p.size) - 1
}
