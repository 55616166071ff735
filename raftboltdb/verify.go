package raftboltdb

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math"
	"os"

	"github.com/hashicorp/raft/internal/vfs"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// This file checks the page structure of a database before bbolt uses it. bbolt does not validate
// pages, so a damaged or missing page would crash the process, perhaps days later, with a signal or
// with a panic on one of bbolt's goroutines. The values in the pages are checked elsewhere: entries
// by package msgpack, the rest by seal.go.

// verified is the state in which verify has found a file.
type verified struct {
	txid uint64 // the file's last transaction
	keys keySum // the sum of the log's keys
}

// verify returns an error if a file is not an intact database.
func verify(f *os.File) (verified, error) {
	v, err := verifyPages(f)
	if err == nil || errors.Is(err, bolterrors.ErrVersionMismatch) {
		return v, err
	}
	return v, damaged(f.Name(), err)
}

// damaged explains the error of a failed verification, which is damage unless a read has failed.
func damaged(path string, err error) error {
	if vfs.IsUnreadable(err) {
		return fmt.Errorf("raftboltdb: the disk can't read %s: %w; %s", path, err, vfs.UnreadableAdvice(err))
	}
	return fmt.Errorf("raftboltdb: %s is damaged: %w; %s", path, err, remedy)
}

const remedy = "remove this server from the cluster and add it again empty; only if no other server has the data restore its files from a copy" +
	", or keep them and see what raftctl recover can save"

// These constants describe bbolt's file format. A page begins with its number, its kind, the number
// of its elements and the number of its overflow pages. An element of a leaf page points to a key
// and a value. An element of a branch page points to a key and a child page. All numbers are in
// native byte order.
const (
	pageHead    = 16
	elementSize = 16

	branchPage   = 1
	leafPage     = 2
	freelistPage = 0x10

	// bucketHead is the size of a bucket value's header, which holds the root page's number, or 0
	// for an inline bucket.
	bucketHead = 16

	isBucket    = 1 // element flag: the value is a bucket
	noFreelist  = math.MaxUint64
	metaSize    = 64 // the last 8 bytes are the checksum
	metaMagic   = 0xED0CDAED
	metaVersion = 2
)

var order = binary.NativeEndian

// pages is a database file that is being checked for damage. The field end is the number of
// allocated pages.
type pages struct {
	f    io.ReaderAt
	size int64
	end  uint64
	seen []bool
	bufs [][]byte // one page buffer for each level of a tree

	buckets []string // the name of the bucket that is being checked, after those that contain it
	keys    keySum   // the sum of the log's keys that have been checked
}

// openPages reads a file's newest meta page. Only the meta pages are marked as seen.
func openPages(f io.ReaderAt) (*pages, meta, error) {
	size, err := pageSizeOf(f)
	if err != nil {
		return nil, meta{}, err
	}
	newest, err := newestMeta(f, size)
	if err != nil {
		return nil, meta{}, err
	}
	end := newest.end
	if _, err := f.ReadAt(make([]byte, 1), int64(end)*size-1); vfs.IsUnreadable(err) {
		return nil, meta{}, err
	} else if err != nil {
		return nil, meta{}, fmt.Errorf("the file is shorter than its %d pages: %w", end, err)
	}
	p := &pages{f: f, size: size, end: end, seen: make([]bool, end)}
	p.seen[0], p.seen[1] = true, true
	return p, newest, nil
}

func verifyPages(f io.ReaderAt) (verified, error) {
	p, newest, err := openPages(f)
	if err != nil {
		return verified{}, err
	}
	err = p.checkTree(newest.root, 0, nil, nil)
	if err == nil && newest.freelist != noFreelist {
		err = p.checkFreelist(newest.freelist)
	}
	return verified{newest.txid, p.keys}, err
}

// meta is the content of a meta page, one of the first two pages of the file.
type meta struct{ root, freelist, end, txid, size uint64 }

var errNoMeta = errors.New("both meta pages are damaged")

// readMeta reads the meta page at an offset; ok is false if the page is damaged. It returns an
// error only if the read fails or the file has an unsupported format version.
func readMeta(f io.ReaderAt, at int64) (m meta, ok bool, err error) {
	b := make([]byte, metaSize)
	if _, err := f.ReadAt(b, at+pageHead); err != nil {
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return m, false, err
	}
	if order.Uint32(b) != metaMagic {
		return m, false, nil
	}
	if order.Uint32(b[4:]) != metaVersion {
		return m, false, bolterrors.ErrVersionMismatch
	}
	sum := fnv.New64a()
	_, _ = sum.Write(b[:metaSize-8])
	m = meta{root: order.Uint64(b[16:]), freelist: order.Uint64(b[32:]), end: order.Uint64(b[40:]), txid: order.Uint64(b[48:]), size: uint64(order.Uint32(b[8:]))}
	return m, order.Uint64(b[metaSize-8:]) == sum.Sum64(), nil
}

// pageSizeOf reads the page size from either meta page. The second meta page's offset depends on
// the page size, so each possible size is tried.
func pageSizeOf(f io.ReaderAt) (size int64, err error) {
	const smallest, largest = 1 << 10, 16 << 20
	for at := int64(0); at <= largest; at = max(2*at, smallest) {
		m, ok, err1 := readMeta(f, at)
		if ok && m.size >= smallest {
			return int64(m.size), nil
		}
		err = cmp.Or(err, err1)
	}
	return 0, cmp.Or(err, errNoMeta)
}

// newestMeta returns the newest intact meta page.
func newestMeta(f io.ReaderAt, size int64) (newest meta, err error) {
	for i := range int64(2) {
		m, ok, err := readMeta(f, i*size)
		if err != nil && !errors.Is(err, bolterrors.ErrVersionMismatch) {
			return newest, err
		}
		if ok && m.txid >= newest.txid {
			newest = m
		}
	}
	if newest.end < 2 || newest.end > math.MaxInt64/uint64(size) {
		return newest, errNoMeta
	}
	return newest, nil
}

// load reads database page id into the buffer for the given tree depth. It returns the page without
// its overflow pages, and the length in bytes including the overflow pages.
func (p *pages) load(id uint64, depth int) (b []byte, length int64, err error) {
	for len(p.bufs) <= depth {
		p.bufs = append(p.bufs, make([]byte, p.size))
	}
	b = p.bufs[depth]
	if id >= p.end {
		return nil, 0, fmt.Errorf("page %d is beyond the last one, %d", id, p.end-1)
	}
	if _, err := p.f.ReadAt(b, int64(id)*p.size); err != nil {
		return nil, 0, fmt.Errorf("page %d: %w", id, err)
	}
	more := uint64(order.Uint32(b[12:]))
	if order.Uint64(b) != id || id+more >= p.end {
		return nil, 0, fmt.Errorf("page %d has an invalid header", id)
	}
	return b, int64(more+1) * p.size, nil
}

// read loads a page, and marks it and its overflow pages as seen. It fails if one of them was seen
// before.
func (p *pages) read(id uint64, depth int) (b []byte, length int64, err error) {
	if b, length, err = p.load(id, depth); err != nil {
		return nil, 0, err
	}
	for i := id; i < id+uint64(length/p.size); i++ {
		if p.seen[i] {
			return nil, 0, fmt.Errorf("page %d is used twice", i)
		}
		p.seen[i] = true
	}
	return b, length, nil
}

// checkTree checks a page and its descendants, whose keys must be in [low, high). If low or high is
// nil, the range is unbounded at that end.
func (p *pages) checkTree(id uint64, depth int, low, high []byte) error {
	b, length, err := p.read(id, depth)
	if err != nil {
		return err
	}
	if err := p.checkPage(node{p, b, int64(id) * p.size, length}, depth, low, high); err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	return nil
}

// node is a page of a B+tree. A small bucket has no page of its own: its node is stored inline, as
// a value in another page.
type node struct {
	*pages
	b      []byte // the node without its overflow pages
	at     int64  // offset in the file
	length int64
}

// bytes returns size bytes at an offset of a B+tree page, reading its overflow pages from the file
// if necessary.
func (n node) bytes(from, size int64) ([]byte, error) {
	if from+size > n.length {
		return nil, errors.New("an element extends beyond the end of the page")
	}
	if from+size <= int64(len(n.b)) {
		return n.b[from : from+size], nil
	}
	b := make([]byte, size)
	_, err := n.f.ReadAt(b, n.at+from)
	return b, err
}

// element is a key in a node, with the location of its value or its child page.
type element struct {
	key    []byte
	bucket bool
	value  int64 // offset of the value in the node
	size   int64
	child  uint64
}

func (n node) element(i int, kind uint16) (e element, err error) {
	at := int64(pageHead + i*elementSize)
	b, err := n.bytes(at, elementSize)
	if err != nil {
		return e, err
	}
	var pos, size int64
	if kind == branchPage {
		pos, size, e.child = int64(order.Uint32(b)), int64(order.Uint32(b[4:])), order.Uint64(b[8:])
	} else {
		flags := order.Uint32(b)
		if flags&^isBucket != 0 {
			return e, errors.New("an element has unknown flags")
		}
		e.bucket = flags == isBucket
		pos, size, e.size = int64(order.Uint32(b[4:])), int64(order.Uint32(b[8:])), int64(order.Uint32(b[12:]))
	}
	e.value = at + pos + size
	if size > bbolt.MaxKeySize || e.value+e.size > n.length {
		return e, errors.New("an element extends beyond the end of the page")
	}
	e.key, err = n.bytes(at+pos, size)
	return e, err
}

func (p *pages) checkPage(n node, depth int, low, high []byte) error {
	kind, count := order.Uint16(n.b[8:]), int(order.Uint16(n.b[10:]))
	if kind != leafPage && (kind != branchPage || count == 0) {
		return errors.New("the page is neither a leaf nor a valid branch")
	}
	hasEntries := kind == leafPage && len(p.buckets) == 1 && p.buckets[0] == string(bucketLogs)
	var e, next element
	var err error
	for i := range count {
		if e = next; i == 0 {
			if e, err = n.element(0, kind); err != nil {
				return err
			}
			if bytes.Compare(e.key, low) < 0 {
				return errMisplacedKey
			}
		}
		below := high
		if i+1 < count {
			if next, err = n.element(i+1, kind); err != nil {
				return err
			}
			below = next.key
		}
		if below != nil && bytes.Compare(e.key, below) >= 0 {
			return errMisplacedKey
		}
		if hasEntries {
			p.keys += sumOfKey(e.key)
		}
		switch {
		case kind == branchPage:
			err = p.checkTree(e.child, depth+1, e.key, below)
		case e.bucket:
			err = p.checkBucket(n, e, depth)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

var errMisplacedKey = errors.New("a key is out of order")

// checkBucket checks the pages of a bbolt bucket, which is a tree of its own, for damage.
func (p *pages) checkBucket(n node, e element, depth int) error {
	head, err := n.bytes(e.value, e.size)
	if err != nil {
		return err
	}
	if len(head) < bucketHead {
		return fmt.Errorf("bucket %q is cut off", e.key)
	}
	p.buckets = append(p.buckets, string(e.key))
	defer func() { p.buckets = p.buckets[:len(p.buckets)-1] }()
	if root := order.Uint64(head); root != 0 {
		return p.checkTree(root, depth+1, nil, nil)
	}
	if b := head[bucketHead:]; len(b) >= pageHead {
		return p.checkPage(node{p, b, n.at + e.value + bucketHead, int64(len(b))}, depth, nil, nil)
	}
	return fmt.Errorf("bucket %q is cut off", e.key)
}

// checkFreelist checks that no page on the free list is in use: bbolt would overwrite it.
func (p *pages) checkFreelist(id uint64) error {
	b, length, err := p.read(id, 0)
	if err != nil {
		return err
	}
	n := node{p, b, int64(id) * p.size, length}
	count, at := uint64(order.Uint16(b[10:])), int64(pageHead)
	if count == math.MaxUint16 { // the real count is in the first element
		count, at = order.Uint64(b[pageHead:]), at+8
	}
	if order.Uint16(b[8:]) != freelistPage || count > uint64(length/8) {
		return fmt.Errorf("page %d is not a valid list of free pages", id)
	}
	all, err := n.bytes(at, int64(count)*8)
	if err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	for ; len(all) > 0; all = all[8:] {
		free := order.Uint64(all)
		if free >= p.end || p.seen[free] {
			return fmt.Errorf("page %d is listed as free, but is in use or does not exist", free)
		}
		p.seen[free] = true
	}
	return nil
}
