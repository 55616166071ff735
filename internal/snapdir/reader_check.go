package snapdir

import (
	"cmp"
	"context"
	"fmt"
	"io"
)

// Exact wraps the reader of an outgoing snapshot, and checks that the snapshot has the size given
// in its metadata. On a mismatch the reader returns an error instead of the last bytes. The last
// bytes must be withheld because a hashicorp/raft receiver accepts a snapshot as soon as it has
// read size bytes. The transport cannot make this check, because a wrapping transport may compress
// the data.
func Exact(source io.Reader, size int64) io.Reader {
	return &exactReader{source: source, size: size, left: size}
}

type exactReader struct {
	source     io.Reader
	size, left int64
	err        error // returned by all further reads; io.EOF after exactly size bytes
}

func (r *exactReader) Read(p []byte) (n int, err error) {
	if r.err == nil && r.left > 0 {
		n, r.err = r.source.Read(p[:min(int64(len(p)), r.left)])
		r.left -= int64(n)
		if r.err == io.EOF && r.left > 0 {
			r.err = fmt.Errorf("snapshot ends after %d of %d bytes", r.size-r.left, r.size)
		}
	}
	if r.err == nil && r.left == 0 {
		r.err = r.expectEnd()
	}
	switch {
	case r.err != nil && r.err != io.EOF:
		return 0, r.err
	case n > 0:
		return n, nil
	default:
		return 0, r.err
	}
}

// expectEnd returns io.EOF if the snapshot ends at its declared size, and an error if more bytes
// follow.
func (r *exactReader) expectEnd() error {
	var b [1]byte
	if n, err := io.ReadFull(r.source, b[:]); n == 0 {
		return err
	}
	return fmt.Errorf("snapshot is longer than its %d bytes", r.size)
}

// CheckAtEnd returns a reader that calls check when source ends. If the check fails, its error
// replaces io.EOF.
func CheckAtEnd(source io.Reader, check func() error) io.Reader { return &checkedReader{source, check} }

type checkedReader struct {
	source io.Reader
	check  func() error
}

func (r *checkedReader) Read(p []byte) (int, error) {
	n, err := r.source.Read(p)
	if err == io.EOF {
		err = cmp.Or(r.check(), err)
	}
	return n, err
}

// WithContext returns a reader that fails once ctx is done. It does not interrupt a Read that
// blocks.
func WithContext(ctx context.Context, source io.Reader) io.Reader { return &contextReader{ctx, source} }

type contextReader struct {
	ctx    context.Context
	source io.Reader
}

func (r *contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.source.Read(p)
}
