package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"unsafe"
)

// Direct writes need an address, an offset and a length that are multiples of the block size.
const blockSize = 4096

// A disk stores frames in a file of fixed size. At the end of the file it starts again at the
// beginning.
type disk struct {
	// The file is opened with O_DSYNC, so each write returns only when its data is durable.
	file *os.File

	size, offset int
	direct       bool
	flushes      atomic.Uint64
}

// openDisk creates the file of a node. For a write benchmark, openDisk fills the file with zeros,
// so that later writes change no file metadata.
func openDisk(s spec) (*disk, error) {
	const flags = os.O_WRONLY | os.O_CREATE | syscall.O_DSYNC
	name := filepath.Join(s.Dir, fmt.Sprintf("%d.log", s.Index))
	d := &disk{size: wholeBlocks(max(16<<20, 2*s.FrameSize)), direct: s.Direct}
	var file *os.File
	var err error
	if d.direct {
		file, err = os.OpenFile(name, flags|directFlag, 0o600)
		// Some file systems do not support direct writes.
		d.direct = !errors.Is(err, syscall.EINVAL)
	}
	if !d.direct {
		file, err = os.OpenFile(name, flags, 0o600)
	}
	if err != nil {
		return nil, err
	}
	const piece = 1 << 20
	for zeros, at := newBuffer(piece), 0; at < d.size; at += piece {
		if _, err := file.WriteAt(zeros, int64(at)); err != nil {
			return nil, errors.Join(err, file.Close())
		}
	}
	d.file = file
	return d, nil
}

// flush stores data and returns when it is durable. The data must begin at the start of a buffer
// from newBuffer.
func (d *disk) flush(data []byte) error {
	if d.direct {
		data = data[:wholeBlocks(len(data))]
	}
	if d.offset+len(data) > d.size {
		d.offset = 0
	}
	if _, err := d.file.WriteAt(data, int64(d.offset)); err != nil {
		return err
	}
	d.offset += len(data)
	d.flushes.Add(1)
	return nil
}

// newBuffer returns n bytes that begin at a block boundary and have the capacity to be padded to
// whole blocks.
func newBuffer(n int) []byte {
	b := make([]byte, wholeBlocks(n)+blockSize)
	skip := -uintptr(unsafe.Pointer(&b[0])) % blockSize
	return b[skip:][:n]
}

// wholeBlocks rounds n up to a multiple of the block size.
func wholeBlocks(n int) int { return (n + blockSize - 1) / blockSize * blockSize }
