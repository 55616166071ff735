package vfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Reload makes the disk match the cached pages of a file that is about to be opened for writing.
// The caller must hold a lock that excludes other writers, and must not have mapped the file yet.
//
// After a failed fsync Linux keeps the unwritten pages in its cache and marks them clean. Readers
// then see data that a reboot loses, and on ext4 later writes to these pages are lost too, even
// after a successful fsync. Earlier releases may have acknowledged data that exists only in the
// cache. Reload writes such pages with O_DIRECT, which stores them, repairs their extents and drops
// them from the cache. Reload does not replace the file with a copy, because other processes may be
// waiting for a lock on the file. It does not open a second descriptor, because on SMB the lock
// blocks access through any other descriptor. The caller must not use f meanwhile.
func Reload(f *os.File) error {
	// The first fsync may report an error left by an earlier process, so only a second failure
	// counts.
	if f.Sync() != nil {
		if err := (osFile{f}).Sync(); err != nil {
			return err
		}
	}
	// do this before reading the file, because reads add pages to the cache.
	cached, err := cachedPages(f)
	if err != nil {
		return err
	}
	if err := storeCached(f, directFile{f}, cached); !isUnsupported(err) {
		return err
	}
	return nil // the file system has no O_DIRECT
}

// directFile reads and writes a file while bypassing the page cache. It sets O_DIRECT for the
// duration of each call.
type directFile struct{ f *os.File }

func (d directFile) readAt(b []byte, at int64) (int, error)  { return d.do(d.f.ReadAt, b, at) }
func (d directFile) writeAt(b []byte, at int64) (int, error) { return d.do(d.f.WriteAt, b, at) }
func (d directFile) sync() error                             { return osFile{d.f}.Sync() }

func (d directFile) do(transfer func([]byte, int64) (int, error), b []byte, at int64) (int, error) {
	flags, err := unix.FcntlInt(d.f.Fd(), unix.F_GETFL, 0)
	if err == nil {
		_, err = unix.FcntlInt(d.f.Fd(), unix.F_SETFL, flags|unix.O_DIRECT)
	}
	if err != nil {
		return 0, os.NewSyscallError("fcntl", err)
	}
	n, err := transfer(b, at)
	_, restoring := unix.FcntlInt(d.f.Fd(), unix.F_SETFL, flags)
	return n, errors.Join(err, os.NewSyscallError("fcntl", restoring))
}

// pieceSize is the unit, in pages, in which Reload compares and writes. It is the size of Linux's
// largest folio. A direct write drops every folio that it touches, so a smaller write could drop
// neighbouring pages that exist only in the cache.
const pieceSize = 2048

var pageSize = int64(os.Getpagesize())

// storeCached writes the cached content of a file to the disk wherever the two differ. It works
// backwards from the end of the file, so that a power cut midway leaves a file with a gap, which a
// store refuses to open. If storeCached worked forwards, a power cut would leave a file that looks
// intact but lacks the newest data. Only pages marked in cached can differ; if cached is nil, any
// page can.
func storeCached(f *os.File, disk directFile, cached []bool) error {
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return err
	}
	p := piece{f: f, disk: disk, fileSize: info.Size()}
	for _, buf := range []*[]byte{&p.read, &p.stored} { // page-aligned, as O_DIRECT requires
		if *buf, err = unix.Mmap(-1, 0, int(min(pieceSize*pageSize, roundUp(p.fileSize))), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON); err != nil {
			return os.NewSyscallError("mmap", err)
		}
		defer unix.Munmap(*buf)
	}
	for first := (p.fileSize - 1) / pageSize / pieceSize * pieceSize; first >= 0; first -= pieceSize {
		// Sync the rest first: a database's meta pages are at the start of the file, and must reach
		// the disk last.
		if first == 0 && p.written {
			if err := disk.sync(); err != nil {
				return err
			}
		}
		isCached := func(page int64) bool { return cached == nil || first+page < int64(len(cached)) && cached[first+page] }
		if err := p.store(first*pageSize, isCached); err != nil {
			return err
		}
	}
	if !p.written {
		return nil
	}
	return disk.sync()
}

// piece holds two copies of a part of a file: one read through the page cache, and one read
// directly from the disk.
type piece struct {
	f            *os.File
	disk         directFile
	fileSize     int64
	read, stored []byte
	written      bool // whether any piece has been written
}

// store compares the cached content of the piece at offset at with the content on the disk, and
// rewrites the piece if necessary.
func (p *piece) store(at int64, isCached func(page int64) bool) error {
	size := min(int64(len(p.read)), p.fileSize-at)
	pages := roundUp(size) / pageSize
	if !anyCached(0, pages, isCached) {
		return nil
	}
	clear(p.read)
	if _, err := p.f.ReadAt(p.read[:size], at); err == nil {
		return p.storeRun(at, 0, pages, isCached)
	}
	// Skip the pages that can't be read: the store may not need them.
	from := int64(0)
	for i := range pages + 1 {
		if i < pages {
			b := p.read[i*pageSize : (i+1)*pageSize]
			if _, err := p.f.ReadAt(b, at+i*pageSize); err == nil || err == io.EOF {
				continue
			}
		}
		if err := p.storeRun(at, from, i, isCached); err != nil {
			return err
		}
		from = i + 1
	}
	return nil
}

// storeRun makes the disk match the pages [from, to) of p.read, all of which have been read through
// the page cache. If the data on the disk differs or is unreadable, storeRun writes all these pages
// at once. If the data is the same, storeRun writes only cached pages whose extent is still marked
// as unwritten. Such pages hold zeros, and ext4 would lose later writes to them. storeRun must not
// write to an intact file, because writing takes time, and needs free space on a copy-on-write file
// system.
func (p *piece) storeRun(at, from, to int64, isCached func(page int64) bool) error {
	if from >= to {
		return nil
	}
	size := min(to*pageSize, p.fileSize-at) - from*pageSize
	read, stored := p.read[from*pageSize:to*pageSize], p.stored[from*pageSize:to*pageSize]
	n, err := p.disk.readAt(stored, at+from*pageSize)
	if isUnsupported(err) {
		return err
	}
	if int64(n) < size || !bytes.Equal(read[:size], stored[:size]) {
		return p.write(read, at+from*pageSize)
	}
	for _, s := range unwrittenIn(p.disk.f.Fd(), span{at + from*pageSize, at + from*pageSize + size}) {
		from, to := (s.from-at)/pageSize, roundUp(s.to-at)/pageSize
		if !anyCached(from, to, isCached) {
			continue
		}
		// A full-disk error means that these pages are a hole in the file, so no data is lost.
		if err := p.write(p.read[from*pageSize:to*pageSize], at+from*pageSize); err != nil && !IsFull(err) {
			return err
		}
	}
	return nil
}

func anyCached(from, to int64, isCached func(page int64) bool) bool {
	for page := from; page < to; page++ {
		if isCached(page) {
			return true
		}
	}
	return false
}

// write writes whole pages with O_DIRECT, in one call.
func (p *piece) write(b []byte, at int64) error {
	p.written = true
	_, err := p.disk.writeAt(b, at)
	size := min(int64(len(b)), p.fileSize-at)
	if size < int64(len(b)) {
		err = errors.Join(err, p.f.Truncate(p.fileSize))
	}
	if err == nil || isUnsupported(err) {
		return err
	}
	// The failed write has dropped the only copy of the pages from the cache, so put them back.
	_, putBack := p.f.WriteAt(b[:size], at)
	return fmt.Errorf("parts of %s exist only in memory because of a disk failure, and writing them to the disk still fails; a reboot would lose them: %w",
		p.f.Name(), errors.Join(err, putBack))
}

func roundUp(size int64) int64 { return (size + pageSize - 1) / pageSize * pageSize }

// cachedPages reports which pages of a file are in the page cache. It returns nil, which means
// unknown, if the system does not tell: FUSE with direct_io, for one, refuses shared mappings.
// Under a seccomp filter it does not ask, because the filters of service managers may kill a
// process for calling mincore.
func cachedPages(f *os.File) (cached []bool, err error) {
	const window = 128 << 20
	status, _ := os.ReadFile("/proc/self/status")
	info, err := f.Stat()
	if err != nil || !bytes.Contains(status, []byte("\nSeccomp:\t0\n")) {
		return nil, err
	}
	cached = make([]bool, 0, roundUp(info.Size())/pageSize)
	for at := int64(0); at < info.Size(); at += window {
		size := min(window, info.Size()-at)
		m, err := unix.Mmap(int(f.Fd()), at, int(size), unix.PROT_READ, unix.MAP_SHARED)
		if err != nil {
			return nil, nil
		}
		in := make([]byte, roundUp(size)/pageSize)
		_, _, number := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&m[0])), uintptr(size), uintptr(unsafe.Pointer(&in[0])))
		if err := unix.Munmap(m); err != nil {
			return nil, os.NewSyscallError("munmap", err)
		}
		if number != 0 {
			return nil, nil
		}
		for _, state := range in {
			cached = append(cached, state&1 != 0)
		}
	}
	return cached, nil
}
