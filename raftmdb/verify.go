//go:build cgo

package raftmdb

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file checks the page structure of a data file before LMDB uses it. LMDB does not validate
// pages, so a damaged or missing page would crash the process with a signal, perhaps days later.
// The values in the pages are checked elsewhere: entries by package msgpack, the rest by seal.go.

// verify returns an error if a data file is damaged. The caller must keep writers away.
func verify(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("raftmdb: %w", err)
	}
	defer f.Close()
	if err := verifyPages(f); err != nil {
		return damaged(path, err)
	}
	return nil
}

func damaged(path string, err error) error {
	if vfs.IsUnreadable(err) {
		return fmt.Errorf("raftmdb: %s can't be read: %w; %s", path, err, vfs.UnreadableAdvice(err))
	}
	return fmt.Errorf("raftmdb: %s is damaged: %w; %s", path, err, remedy)
}

const remedy = "remove this server from the cluster and add it again empty; only if no other server has the data restore its files from a copy"

// These constants describe LMDB's file format. A page begins with its number, its kind, and the
// bounds of its free space. An overflow page has a page count in place of the bounds. The offsets
// of the page's nodes follow, two bytes each, in key order. A node begins with the size of its
// value or, in a branch, the number of its child page. Then come the node's flags, the size of its
// key, and the key. The first two pages are meta pages, written alternately. All numbers are in
// native byte order. [fileFormat] has what depends on the version.
const (
	nodeHead = 8
	dbSize   = 48
	metaSize = 136

	branchPage   = 1
	leafPage     = 2
	overflowPage = 4
	metaPage     = 8

	inOverflow = 1 // node flag: the value is a pointer to its overflow pages
	isDatabase = 2 // node flag: the value is a dbRecord

	numberKeys = 8 // database flag: the keys are integers

	// firstPages is an upper bound on the pages written by the first transaction, which creates the
	// databases. If a crash interrupts that transaction, the file has up to this many pages
	// although its meta pages describe it as empty. A larger file with such meta pages is damaged.
	firstPages = 16

	noPage    = ^uint64(0)
	maxDepth  = 32
	metaMagic = 0xBEEFC0DE
)

var order = binary.NativeEndian

// dbRecord is LMDB's on-disk descriptor of one database.
type dbRecord struct {
	flags, depth  uint16
	entries, root uint64
}

func readDB(b []byte) dbRecord {
	return dbRecord{flags: order.Uint16(b[4:]), depth: order.Uint16(b[6:]), entries: order.Uint64(b[32:]), root: order.Uint64(b[40:])}
}

// meta is the content of an LMDB meta page: page size, root databases, last page and transaction
// ID.
type meta struct {
	pageSize   int64
	free, main dbRecord
	last       uint64 // number of the last allocated page
	txid       uint64
}

// readMeta reads the meta page at an offset.
func readMeta(f io.ReaderAt, at int64) (meta, error) {
	b := make([]byte, ownFormat.head+metaSize)
	if _, err := f.ReadAt(b, at); err != nil {
		return meta{}, err
	}
	if at == 0 && otherFormat.isMeta(b) {
		return meta{}, errOtherFormat
	}
	if !ownFormat.isMeta(b) {
		return meta{}, errors.New("the file is not an LMDB file, or its first pages are damaged")
	}
	b = b[ownFormat.head:]
	if v := order.Uint32(b[4:]); v != ownFormat.version {
		return meta{}, fmt.Errorf("the file has format version %d, not %d", v, ownFormat.version)
	}
	m := meta{
		pageSize: int64(order.Uint32(b[24:])), free: readDB(b[24:]), main: readDB(b[24+dbSize:]),
		last: order.Uint64(b[24+2*dbSize:]), txid: order.Uint64(b[32+2*dbSize:]),
	}
	if m.pageSize < 512 || m.pageSize > ownFormat.maxPage || m.pageSize&(m.pageSize-1) != 0 {
		return meta{}, fmt.Errorf("the file has an invalid page size of %d bytes", m.pageSize)
	}
	return m, nil
}

// newestMeta returns the newer of the two meta pages.
func newestMeta(f io.ReaderAt) (meta, error) {
	first, err := readMeta(f, 0)
	if err != nil {
		return meta{}, err
	}
	second, err := readMeta(f, first.pageSize)
	if err != nil {
		return meta{}, err
	}
	if second.pageSize != first.pageSize || first.txid%2 != 0 || second.txid%2 != 1 && second.txid != 0 {
		return meta{}, errors.New("the two meta pages contradict each other")
	}
	if second.txid > first.txid {
		return second, nil
	}
	return first, nil
}

// pages is an LMDB data file that is being checked for damage, with the set of pages referenced so
// far.
type pages struct {
	f    io.ReaderAt
	size int64
	last uint64
	txid uint64
	seen []bool
	bufs [][]byte // one page buffer for each level of a tree
}

func verifyPages(f *os.File) error {
	m, err := newestMeta(f)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	// Pages that were allocated and freed again are never written, so the file may end before its
	// last page. Each unwritten page takes 8 bytes in the free list, so a file of n bytes can lack
	// at most n/8 pages.
	written := uint64(info.Size() / m.pageSize)
	if m.txid == 0 && written > firstPages {
		return errors.New("the meta pages describe an empty file, but the file has data")
	}
	if m.last == 0 || m.last > written+uint64(info.Size()/8) {
		return fmt.Errorf("the file is shorter than its %d pages", m.last)
	}
	p := &pages{f: f, size: m.pageSize, last: m.last, txid: m.txid, seen: make([]bool, m.last+1)}
	p.seen[0], p.seen[1] = true, true
	if err := p.checkDatabase("the list of free pages", m.free, numberKeys, p.checkFree); err != nil {
		return err
	}
	if err := p.checkDatabase("the list of databases", m.main, 0, p.checkNamed); err != nil {
		return err
	}
	for id := written; id <= m.last; id++ {
		if !p.seen[id] {
			return fmt.Errorf("page %d is missing", id)
		}
	}
	return nil
}

// tree holds the progress of checking one LMDB database, a B+tree, for damage.
type tree struct {
	dbRecord
	name  string
	count uint64 // entries found so far

	// value, if not nil, checks the value that is stored under key. It calls read to get the
	// value's bytes.
	value func(key []byte, flags uint16, read func() ([]byte, error)) error
}

func (p *pages) checkDatabase(name string, db dbRecord, flags uint16, value func([]byte, uint16, func() ([]byte, error)) error) error {
	if db.flags != flags {
		return fmt.Errorf("%s has the flags %#x, not %#x", name, db.flags, flags)
	}
	if (db.root == noPage) != (db.depth == 0) || db.depth > maxDepth {
		return fmt.Errorf("%s has an invalid tree depth of %d", name, db.depth)
	}
	if db.root == noPage {
		return nil
	}
	t := &tree{dbRecord: db, name: name, value: value}
	if err := p.checkTree(t, db.root, 1, nil, nil); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	if t.count != db.entries {
		// Typical of a copy made while in use.
		return fmt.Errorf("%s has %d entries, not %d", name, t.count, db.entries)
	}
	return nil
}

// checkNamed checks a record in LMDB's list of databases, and all pages of the database that it
// describes, for damage.
func (p *pages) checkNamed(key []byte, flags uint16, read func() ([]byte, error)) error {
	b, err := read()
	if err != nil {
		return err
	}
	if flags != isDatabase || len(b) != dbSize {
		return fmt.Errorf("%q is not a database: this is the file of another program", key)
	}
	// Use new page buffers, because the caller still needs the pages that the current buffers hold.
	below := *p
	below.bufs = nil
	name := strings.TrimSuffix(string(key), "\x00") // LMDB 1.0 stores the end of the C string too
	return below.checkDatabase(fmt.Sprintf("database %q", name), readDB(b), 0, valuesOf(name))
}

// valuesOf returns a function that checks whether a value belongs in the named database. A file
// that was copied while the store was in use may have a page of the log in place of term and vote.
// Without this check the store would open such a file, with term and vote missing.
func valuesOf(name string) func(key []byte, flags uint16, read func() ([]byte, error)) error {
	return func(key []byte, flags uint16, read func() ([]byte, error)) error {
		mayBeIndex := len(key) == 8
		switch {
		case flags == isDatabase:
			return fmt.Errorf("a value has the unexpected flags %#x", flags)
		case name == databaseNames[0] && !mayBeIndex:
			return fmt.Errorf("the key %q is not an 8-byte index", key)
		case name == databaseNames[1] && mayBeIndex:
			b, err := read()
			if err != nil {
				return err
			}
			if _, err := entryAt(binary.BigEndian.Uint64(key), b); err == nil {
				return errors.New("log entries are stored among the stable values")
			}
		}
		return nil
	}
}

// checkFree checks that no page in a record of the free list is in use: LMDB would overwrite it.
// The key is the ID of the transaction that freed the pages.
func (p *pages) checkFree(key []byte, _ uint16, read func() ([]byte, error)) error {
	b, err := read()
	if err != nil {
		return err
	}
	if len(b) < 8 || order.Uint64(b) > uint64(len(b)/8-1) || order.Uint64(key) > p.txid {
		return errors.New("a list of free pages is malformed")
	}
	above := noPage
	for count := order.Uint64(b); count > 0; count-- {
		b = b[8:]
		id := order.Uint64(b)
		if id >= above {
			return errors.New("free pages are out of order")
		}
		if err := p.use(id, 1); err != nil {
			return err
		}
		above = id
	}
	return nil
}

// use marks count consecutive pages, starting at page id, as referenced. It fails if one of them is
// out of range or already marked. A page may be referenced only once, by a tree or by the free
// list.
func (p *pages) use(id, count uint64) error {
	if id > p.last || count > p.last-id+1 {
		return fmt.Errorf("page %d is out of range: the last page is %d", id, p.last)
	}
	for i := id; i < id+count; i++ {
		if p.seen[i] {
			return fmt.Errorf("page %d is used twice", i)
		}
		p.seen[i] = true
	}
	return nil
}

// isAhead reports whether b, which is a page's header or a pointer to overflow pages, names a later
// transaction than the last. LMDB would take the page for its own copy, and write to the read-only map.
func (p *pages) isAhead(b []byte) bool { return ownFormat.hasTxids && order.Uint64(b[8:]) > p.txid }

// page holds the raw bytes of a page, or of its header.
type page []byte

// node is a key in a page, with its value or its child page.
type node struct {
	key   []byte
	flags uint16
	size  uint64 // the length of the value
	value []byte // the value, or the pointer to its overflow pages
	child uint64
	room  int // bytes that the node takes in its page
}

func (b page) kind() uint16 { return order.Uint16(b[ownFormat.head-6:]) }

// offset returns the position in the page that is stored at the position at.
func (b page) offset(at int) int { return ownFormat.base + int(order.Uint16(b[at:])) }

// begin and end are the bounds of the free space in a branch or a leaf.
func (b page) begin() int { return b.offset(ownFormat.head - 4) }
func (b page) end() int   { return b.offset(ownFormat.head - 2) }

func (b page) count() int { return (b.begin() - ownFormat.head) / 2 }

func (b page) node(i int, leaf bool) (node, error) {
	at, end := b.offset(ownFormat.head+2*i), b.end()
	if at < end || at%2 != 0 || at+nodeHead > len(b) {
		return node{}, errMisplacedNode
	}
	head := b[at:]
	n := node{size: uint64(order.Uint32(head)), flags: order.Uint16(head[4:]), room: nodeHead + int(order.Uint16(head[6:]))}
	if n.room > len(head) {
		return node{}, errMisplacedNode
	}
	n.key = head[nodeHead:n.room]
	if !leaf {
		n.child = n.size | uint64(n.flags)<<32
		n.room += n.room & 1
		return n, nil
	}
	if ownFormat.padsKeys {
		n.room += n.room & 1
	}
	inPage := n.size
	if n.flags&inOverflow != 0 {
		inPage = uint64(ownFormat.pointer)
	}
	if uint64(n.room)+inPage > uint64(len(head)) {
		return node{}, errMisplacedNode
	}
	n.value = head[n.room : n.room+int(inPage)]
	n.room += int(inPage)
	n.room += n.room & 1
	return n, nil
}

var (
	errMisplacedNode = errors.New("a node has an invalid offset or size")
	errMisplacedKey  = errors.New("a key is out of order or has an invalid size")
)

// checkTree checks a page and its descendants, whose keys must be in [low, high). If low or high is
// nil, the range is unbounded at that end.
func (p *pages) checkTree(t *tree, id uint64, depth int, low, high []byte) error {
	if err := p.use(id, 1); err != nil {
		return err
	}
	for len(p.bufs) <= depth {
		p.bufs = append(p.bufs, make([]byte, p.size))
	}
	b := page(p.bufs[depth])
	if _, err := p.f.ReadAt(b, int64(id)*p.size); err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	leaf := depth == int(t.depth)
	kind, least := uint16(branchPage), 2
	if leaf {
		kind, least = leafPage, 1
	} else if t.flags == numberKeys {
		least = 1 // the free list's tree may have branch pages with only one child
	}
	begin, end := b.begin(), b.end()
	if order.Uint64(b) != id || p.isAhead(b) || b.kind() != kind || begin > end || end > len(b) || begin < ownFormat.head+2*least || begin%2 != 0 {
		return fmt.Errorf("page %d has an invalid header", id)
	}
	if err := p.checkNodes(t, b, leaf, depth, low, high); err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	return nil
}

func (p *pages) checkNodes(t *tree, b page, leaf bool, depth int, low, high []byte) error {
	room, count := 0, b.count()
	var next node
	for i := range count {
		n, err := next, error(nil)
		if i == 0 {
			n, err = b.node(0, leaf)
		}
		below := high
		if err == nil && i+1 < count {
			next, err = b.node(i+1, leaf)
			below = next.key
		}
		if err != nil {
			return err
		}
		if i == 0 && !leaf {
			n.key = low // LMDB ignores the first key of a branch and leaves it empty
		}
		if low != nil && t.compare(n.key, low) < 0 || below != nil && t.compare(n.key, below) >= 0 {
			return errMisplacedKey
		}
		if leaf {
			t.count++
			err = p.checkValue(t, n)
		} else {
			err = p.checkTree(t, n.child, depth+1, n.key, below)
		}
		if err != nil {
			return err
		}
		room += n.room
	}
	if room != len(b)-b.end() {
		return errMisplacedNode
	}
	return nil
}

// compare orders keys. The first key of a branch is nil and sorts before all others.
func (t *tree) compare(a, b []byte) int {
	if t.flags != numberKeys {
		return bytes.Compare(a, b)
	}
	if len(a) != 8 || len(b) != 8 {
		return cmp.Compare(len(a), len(b))
	}
	return cmp.Compare(order.Uint64(a), order.Uint64(b))
}

// checkValue returns an error if a key-value pair in a leaf page, or its overflow pages, are
// malformed.
func (p *pages) checkValue(t *tree, n node) error {
	if len(n.key) == 0 || t.flags == numberKeys && len(n.key) != 8 {
		return errMisplacedKey
	}
	read := func() ([]byte, error) { return n.value, nil }
	switch {
	case n.flags == inOverflow:
		first := order.Uint64(n.value)
		if err := p.checkOverflow(n.value, int64(n.size)); err != nil {
			return err
		}
		read = func() ([]byte, error) {
			b := make([]byte, n.size)
			_, err := p.f.ReadAt(b, int64(first)*p.size+int64(ownFormat.head))
			return b, err
		}
	case n.flags != 0 && (n.flags != isDatabase || t.value == nil):
		return fmt.Errorf("a value has the unexpected flags %#x", n.flags)
	}
	if t.value == nil {
		return nil
	}
	return t.value(n.key, n.flags, read)
}

// checkOverflow returns an error unless the overflow pages to which a pointer leads can hold a
// value of size bytes. It marks them as referenced.
func (p *pages) checkOverflow(pointer []byte, size int64) error {
	id, head := order.Uint64(pointer), make(page, ownFormat.head)
	if id > p.last {
		return fmt.Errorf("page %d is out of range: the last page is %d", id, p.last)
	}
	if _, err := p.f.ReadAt(head, int64(id)*p.size); err != nil {
		return fmt.Errorf("page %d: %w", id, err)
	}
	count, end := int64(order.Uint32(head[len(head)-4:])), int64(len(head))+size
	if order.Uint64(head) != id || p.isAhead(head) || head.kind() != overflowPage || end > count*p.size {
		return fmt.Errorf("page %d has an invalid header", id)
	}
	if p.isAhead(pointer) || ownFormat.hasTxids && order.Uint64(pointer[16:]) != uint64(count) {
		return fmt.Errorf("the pointer to page %d does not match that page", id)
	}
	if _, err := p.f.ReadAt(head[:1], int64(id)*p.size+end-1); err != nil {
		return fmt.Errorf("the value on page %d is cut off: %w", id, err)
	}
	return p.use(id, uint64(count))
}
