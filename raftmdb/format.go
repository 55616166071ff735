//go:build cgo

package raftmdb

import (
	"fmt"
	"syscall"
)

// This file describes how the files of LMDB 0.9 and 1.0 differ. Neither library reads the other's.

// fileFormat is the format of the files of one version of LMDB.
type fileFormat struct {
	name    string
	version uint32 // as the meta pages have it
	maxPage int64  // the largest size of a page
	head    int    // the size of a page's header, which ends with the page's kind and bounds
	base    int    // the position in a page from which its offsets count
	pointer int    // the size of a pointer to overflow pages

	// padsKeys says that a value begins at an even offset.
	padsKeys bool

	// hasTxids says that a transaction's ID follows the page's number, both in a page's header and
	// in a pointer to overflow pages. Such a pointer ends with the count of its pages.
	hasTxids bool
}

var (
	format09 = fileFormat{name: "0.9", version: 1, maxPage: 32 << 10, head: 16, pointer: 8}
	format10 = fileFormat{name: "1.0", version: 3, maxPage: 64 << 10, head: 24, base: 24, pointer: 24, padsKeys: true, hasTxids: true}
)

// ownFormat is the format of the loaded library, if checkLibrary accepts that library.
var ownFormat, otherFormat = func() (own, other fileFormat) {
	if major, _, _ := libraryVersion(); major == 0 {
		return format09, format10
	}
	return format10, format09
}()

// isMeta reports whether b begins with a meta page of this format.
func (f fileFormat) isMeta(b []byte) bool {
	return order.Uint16(b[f.head-6:]) == metaPage && order.Uint32(b[f.head:]) == metaMagic
}

// checkLibrary refuses a library whose file format is unknown. The previews of LMDB 1.0 begin at
// 0.9.90, and have several formats.
func checkLibrary() error {
	major, minor, patch := libraryVersion()
	if major == 0 && minor == 9 && patch < 90 || major == 1 && minor == 0 && patch < 90 {
		return nil
	}
	return versionError(fmt.Sprintf("raftmdb needs LMDB 0.9 or 1.0, but this program has loaded LMDB %d.%d.%d, "+
		"whose file format may differ: build and run it with one of those", major, minor, patch))
}

var errOtherFormat = versionError(fmt.Sprintf("it has the format of LMDB %[1]s, but this program has loaded LMDB %[2]s: "+
	"build and run the program with %[1]s, or convert the file with mdb_dump of %[1]s and mdb_load of %[2]s, "+
	"as the documentation of package raftmdb shows", otherFormat.name, ownFormat.name))

// versionError reports a library or a file of an unsuitable version. It wraps an errno, so that no
// caller takes it for damage; see vfs.IsUnreadable.
type versionError string

func (e versionError) Error() string { return string(e) }

func (versionError) Unwrap() error { return syscall.ENOTSUP }
