package layout

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"slices"
)

// This file distinguishes a Raft log in BoltDB from a service's other Bolt files, by the names of
// their buckets. It reads only the meta pages and the root page, and does not assume that those
// pages are valid.

const (
	boltMagic   = 0xED0CDAED
	maxPageSize = 64 << 10
	pageHead    = 16 // size of a page header: page number, kind, element count, overflow count
	elementSize = 16 // size of an element header: flags, offset of the key, key size, value size
	leafPage    = 2

	// Offsets in a meta page.
	magicAt, pageSizeAt, rootAt, transactionAt, metaEnd = 16, 24, 32, 64, 80
)

var order = binary.NativeEndian

// isBoltLog reports whether the file at path is a raft-boltdb log. Such a file has the buckets
// "logs" and "conf", or has this library's file of reserved disk space next to it (see HasReserve).
func isBoltLog(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	names, _ := buckets(f)
	return slices.Contains(names, "logs") && slices.Contains(names, "conf") || HasReserve(path)
}

// MayBeBoltLog reports whether the file at path may be a BoltDB log, intact or damaged. Use it for
// a file that the user has named as a Raft log. It returns false for a file of another format, and
// for a Bolt file whose buckets are not those of a log.
func MayBeBoltLog(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return true // the caller gets the error when it opens the log
	}
	defer f.Close()
	if HasReserve(path) {
		return true
	}
	if names, ok := buckets(f); ok {
		return slices.Contains(names, "logs") || slices.Contains(names, "conf")
	}
	start := make([]byte, maxPageSize+metaEnd)
	_, _ = f.ReadAt(start, 0) // bytes that cannot be read count as zeros
	isFirstPage := order.Uint64(start) == 0
	return isFirstPage || bytes.Contains(start, order.AppendUint32(nil, boltMagic))
}

// buckets returns the bucket names that are stored in the root page of a Bolt file. ok is false if
// the file is damaged or has another format.
func buckets(f io.ReaderAt) (names []string, ok bool) {
	read := func(at, size uint64) []byte {
		b := make([]byte, size)
		_, _ = f.ReadAt(b, int64(at)) // bytes that cannot be read count as zeros
		return b
	}
	meta := read(0, metaEnd)
	size := uint64(order.Uint32(meta[pageSizeAt:]))
	if order.Uint32(meta[magicAt:]) != boltMagic || size < metaEnd || size > maxPageSize {
		return nil, false
	}
	if second := read(size, metaEnd); order.Uint32(second[magicAt:]) == boltMagic && order.Uint64(second[transactionAt:]) > order.Uint64(meta[transactionAt:]) {
		meta = second
	}
	root := order.Uint64(meta[rootAt:])
	head := read(root*size, pageHead)
	if order.Uint64(head) != root || order.Uint16(head[8:]) != leafPage {
		return nil, false
	}
	for i := range min(uint64(order.Uint16(head[10:])), size/elementSize) {
		at := root*size + pageHead + i*elementSize
		element := read(at, elementSize)
		names = append(names, string(read(at+uint64(order.Uint32(element[4:])), min(uint64(order.Uint32(element[8:])), size))))
	}
	return names, true
}
