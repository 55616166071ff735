package wal

import (
	"bufio"
	"fmt"
	"io"

	"github.com/hashicorp/raft/internal/vfs"
)

// Verify reads the segment from f as Open would, up to an end that the writer has made durable. It
// takes no lock, so an error counts only if the segment is still in use afterwards.
func (g *Segment) Verify(f io.ReaderAt, end int64, apply Apply) error {
	b := make([]byte, HeaderSize)
	if _, err := f.ReadAt(b, 0); err != nil && err != io.EOF {
		return fmt.Errorf("%s: reading %s: %w", g.dir.Name, g.Name, err)
	}
	if h, _ := ParseHeader(b, g.dir.Magic); h != g.Header {
		return fmt.Errorf("%w: %s has an invalid segment header", g.dir.ErrCorrupt, g.Name)
	}
	// The scanner moves the End of its segment, so it gets a copy.
	twin := &Segment{Header: g.Header, Name: g.Name, dir: g.dir, written: end}
	r := scanner{g: twin, f: f, buffered: bufio.NewReaderSize(nil, int(min(end, vfs.UncachedPiece)))}
	return r.replay(end, apply)
}
