package archive

import (
	"io"
	"time"
)

// Announcer is a writer that must be told the length of an archive before it receives the first
// byte.
//
// To find that length, [Write] first compresses the archive into a temporary buffer. If the buffer
// is full or maxDelay has passed, the rest of the archive is left uncompressed, so that its length
// can be computed in advance.
type Announcer interface {
	io.Writer
	Announce(length int64)
}

// maxDelay limits how long an Announcer waits for the length. Proxies commonly give up after a
// minute of silence.
const maxDelay = 20 * time.Second

// zipper writes a gzip file. Other goroutines compress the blocks, and the caller's goroutine
// writes them.
type zipper struct {
	w        io.Writer
	left     int64    // the number of input bytes that have not been passed on for compression yet
	filling  *block   // the block that receives the input; nil between two blocks
	packing  []*block // the blocks that are being compressed, in the order of the file
	isStored bool     // further blocks stay uncompressed

	// held buffers the output until its length is announced; nil after that, or if the writer is
	// not an Announcer.
	held *spool

	began time.Time
}

// newZipper returns a zipper for exactly length bytes.
func newZipper(w io.Writer, length int64) *zipper {
	z := &zipper{w: w, left: length}
	if _, ok := w.(Announcer); ok {
		z.held, z.began = &spool{stateSize: length}, time.Now()
	}
	return z
}

func (z *zipper) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		if z.filling == nil {
			z.filling = newBlock()
		}
		b, more := z.filling, min(len(p)-n, blockSize-len(z.filling.plain))
		b.plain, n = append(b.plain, p[n:n+more]...), n+more
		if len(b.plain) == blockSize {
			err = z.pack()
		}
	}
	return n, err
}

// pack starts to compress the block that has just been filled.
func (z *zipper) pack() error {
	if err := z.drain(blocksAtOnce() - 1); err != nil {
		return err
	}
	if z.held != nil && (time.Since(z.began) > maxDelay || z.held.reserve(int64(len(z.packing)+1)*maxMember) != nil) {
		if err := z.announce(); err != nil {
			return err
		}
	}
	b, isStored := z.filling, z.isStored
	z.filling, z.packing, z.left = nil, append(z.packing, b), z.left-int64(len(b.plain))
	b.done.Go(func() { b.pack(isStored) })
	return nil
}

// drain writes compressed blocks to the output until at most keep blocks are still pending.
func (z *zipper) drain(keep int) error {
	w := z.w
	if z.held != nil {
		w = z.held
	}
	for len(z.packing) > keep {
		b := z.packing[0]
		z.packing = z.packing[1:]
		b.done.Wait()
		if _, err := b.member.WriteTo(w); err != nil {
			return err
		}
		blocks.Put(b)
	}
	return nil
}

// announce tells the Announcer the archive's total length, and then writes the output that was
// buffered until now.
func (z *zipper) announce() error {
	if err := z.drain(0); err != nil {
		return err
	}
	z.w.(Announcer).Announce(z.held.size + storedLength(z.left))
	_, err := io.Copy(z.w, z.held.content())
	z.release()
	z.held, z.isStored = nil, true
	return err
}

// Close writes the rest of the file.
func (z *zipper) Close() error {
	if z.filling != nil {
		if err := z.pack(); err != nil {
			return err
		}
	}
	if z.held != nil {
		return z.announce()
	}
	return z.drain(0)
}

// release frees the spool, if there is one.
func (z *zipper) release() {
	if z.held != nil {
		z.held.close()
	}
}
