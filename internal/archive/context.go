package archive

import (
	"cmp"
	"context"
	"io"
)

// WithContext returns a writer that fails once ctx is done. It does not interrupt a Write that
// blocks. The result is an [Announcer] if w is one.
func WithContext(ctx context.Context, w io.Writer) io.Writer {
	if a, ok := w.(Announcer); ok {
		return contextAnnouncer{contextWriter{ctx, w}, a}
	}
	return contextWriter{ctx, w}
}

type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (c contextWriter) Write(p []byte) (int, error) {
	n, err := c.w.Write(p)
	return n, cmp.Or(err, c.ctx.Err())
}

type contextAnnouncer struct {
	contextWriter
	announcer Announcer
}

func (c contextAnnouncer) Announce(length int64) { c.announcer.Announce(length) }
