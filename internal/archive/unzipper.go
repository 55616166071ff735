package archive

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"io"
)

// unzipper reads a gzip file. The caller's goroutine reads the compressed input. Each gzip member
// whose header states its length is decompressed on another goroutine.
type unzipper struct {
	in      *bufio.Reader
	current io.Reader // the rest of the member that is being read; nil between two members
	block   *block    // the buffer behind current, if the gzip member states its length
	ahead   []*block  // the following members
	err     error     // why no more members can be read ahead
	stream  gzip.Reader
}

func newUnzipper(r io.Reader) *unzipper { return &unzipper{in: bufio.NewReaderSize(r, 64<<10)} }

func (u *unzipper) Read(p []byte) (n int, err error) {
	for n == 0 && err == nil && len(p) > 0 {
		if u.current == nil {
			err = u.nextMember()
		} else if n, err = u.current.Read(p); err == io.EOF {
			u.current, err = nil, nil
		}
	}
	return n, err
}

// nextMember advances u.current to the next gzip member. It returns io.EOF at the end of the file.
func (u *unzipper) nextMember() error {
	if u.block != nil {
		blocks.Put(u.block)
		u.block = nil
	}
	u.readAhead()
	if len(u.ahead) > 0 {
		b := u.ahead[0]
		if b.done.Wait(); b.err == nil {
			u.block, u.ahead, u.current = b, u.ahead[1:], bytes.NewReader(b.plain)
		}
		return b.err
	}
	if u.err == nil {
		u.err = u.stream.Reset(u.in)
	}
	if u.err == nil {
		u.stream.Multistream(false)
		u.current = &u.stream
	}
	return u.err
}

// readAhead starts decompressing the next gzip members in the background. It stops at one whose
// header states no length.
func (u *unzipper) readAhead() {
	for u.err == nil && len(u.ahead) < blocksAtOnce() {
		header, err := u.in.Peek(memberHeader)
		if err != io.EOF {
			u.err = err
		}
		length := lengthIn(header)
		if length == 0 {
			return
		}
		b := newBlock()
		if _, u.err = io.CopyN(&b.member, u.in, int64(length)); u.err == io.EOF {
			u.err = io.ErrUnexpectedEOF
		} else if u.err == nil {
			u.ahead = append(u.ahead, b)
			b.done.Go(b.unpack)
		}
	}
}

// finishMember verifies the checksum of the current gzip member. It ignores any bytes after the
// member, such as the zeros with which tar programs pad their last record.
func (u *unzipper) finishMember() error {
	if u.current == nil {
		return nil
	}
	_, err := io.Copy(io.Discard, u.current)
	return err
}
