package archive

import (
	"archive/tar"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"path"
	"time"

	"github.com/hashicorp/raft/internal/msgpack"
	"github.com/hashicorp/raft/internal/snapdir"
)

// Reader reads the snapshot's state from an archive. The checksums are at the end of the archive,
// so neither the Reader's fields nor the state are verified until Read has returned io.EOF.
//
// Reader also accepts an archive that was unpacked and packed again. The files may be in any order,
// and the checksums may be in the formats of sha256sum, sha256sum --tag and openssl dgst.
type Reader struct {
	// Meta is the content of meta.json; the Reader refuses it if it lists more servers than a
	// configuration may have.
	Meta []byte

	Size int64 // the length of the state, according to Meta

	// Packed is the modification time of state.bin in the archive. It serves as the date of a
	// backup that has no Origin.
	Packed time.Time

	unzipped *unzipper
	files    *tar.Reader
	hasState bool  // the header of state.bin has been read
	listed   int64 // the length of the state, according to the headers read so far
	stateSum hash.Hash
	sums     []byte // the content of SHA256SUMS, once it has been read

	early *spool    // buffers the state if it precedes the metadata in the archive
	state io.Reader // the reader from which Read takes the state
	err   error     // the result of verifying the archive, once its end is reached
}

var errIncomplete = errors.New("the archive is not a backup: it needs meta.json, state.bin and SHA256SUMS, once each")

func newReader(archive io.Reader) *Reader {
	unzipped := newUnzipper(archive)
	r := &Reader{unzipped: unzipped, files: tar.NewReader(unzipped), stateSum: sha256.New()}
	r.state = readerFunc(r.readState)
	return r
}

// NewReader reads an archive up to the start of the state. If the state precedes the metadata,
// NewReader reads and verifies the whole archive, and keeps the state until Close.
func NewReader(archive io.Reader) (*Reader, error) {
	return NewReaderContext(context.Background(), archive)
}

// NewReaderContext is like [NewReader], but the call and the Reader fail once ctx is done. They
// check ctx for every part of the state, because a few bytes of a sparse file expand to any size.
func NewReaderContext(ctx context.Context, archive io.Reader) (*Reader, error) {
	r := newReader(snapdir.WithContext(ctx, archive))
	r.state = snapdir.WithContext(ctx, r.state)
	if r.nextState(); r.err == nil && r.Meta == nil {
		r.early = new(spool)
		if _, err := io.Copy(writerFunc(r.keep), r.state); err != nil {
			r.err = err
		}
		r.state = snapdir.WithContext(ctx, r.early.content())
	}
	if r.err != nil && r.err != io.EOF {
		r.Close()
		return nil, r.err
	}
	return r, nil
}

// Verify reads and checks a whole archive, and discards the state: only the exported fields of the
// returned Reader are of use. It needs no temporary file.
func Verify(archive io.Reader) (*Reader, error) {
	r := newReader(archive)
	_, err := io.Copy(io.Discard, r)
	return r, err
}

type (
	readerFunc func([]byte) (int, error)
	writerFunc func([]byte) (int, error)
)

func (f readerFunc) Read(p []byte) (int, error)  { return f(p) }
func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// keep buffers a part of the snapshot's state, for an archive in which the state precedes the
// metadata.
func (r *Reader) keep(p []byte) (int, error) {
	r.early.stateSize = r.listed
	if err := r.early.reserve(r.listed - r.early.size); err != nil {
		return 0, fmt.Errorf("%s precedes %s in the archive, and so needs a temporary file: %w. "+
			"Repack the archive with %[2]s first, or set TMPDIR for the server", stateName, metaName, err)
	}
	return r.early.Write(p)
}

// Read reads the next bytes of the snapshot's state from the backup archive. It returns io.EOF only
// after it has read the whole archive and found it intact.
func (r *Reader) Read(p []byte) (int, error) { return r.state.Read(p) }

// Close frees the temporary file, if there is one. It may be called during a Read.
func (r *Reader) Close() {
	if r.early != nil {
		r.early.close()
	}
}

// readState reads the state from the tar file. As in raft-snapshot, further files named state.bin
// continue the state.
func (r *Reader) readState(p []byte) (n int, err error) {
	for n == 0 && r.err == nil && len(p) > 0 {
		n, err = r.files.Read(p)
		r.stateSum.Write(p[:n])
		if err == io.EOF {
			r.nextState()
		} else if err != nil {
			r.err = unreadable(err)
		}
	}
	return n, r.err
}

// nextState advances to the next file named state.bin, and reads any metadata and checksums on the
// way. If there is no such file it sets r.err, which is io.EOF for an intact archive.
func (r *Reader) nextState() {
	for r.err == nil {
		head, err := r.files.Next()
		if err == io.EOF {
			r.err = r.verify()
			return
		} else if err != nil {
			r.err = unreadable(err)
			return
		}
		switch path.Clean(head.Name) {
		case metaName:
			r.err = r.readMeta(head.Size)
		case sumsName:
			r.sums, r.err = r.readSmall(sumsName, r.sums, head.Size)
		case stateName:
			r.hasState, r.Packed = true, head.ModTime
			if r.Meta != nil && head.Size > r.Size-r.listed {
				r.err = r.wrongSize(r.listed + head.Size)
			}
			r.listed += head.Size
			return
		}
	}
}

// readSmall reads the current file of the tar archive into memory, and appends its content to b.
func (r *Reader) readSmall(name string, b []byte, size int64) ([]byte, error) {
	if size > int64(maxMeta-len(b)) {
		return nil, tooLarge(name)
	}
	all := bytes.NewBuffer(b)
	if _, err := all.ReadFrom(r.files); err != nil {
		return nil, unreadable(err)
	}
	return all.Bytes(), nil
}

func (r *Reader) readMeta(size int64) (err error) {
	if r.Meta != nil {
		return errIncomplete
	}
	if r.Meta, err = r.readSmall(metaName, nil, size); err != nil {
		return err
	}
	var meta struct {
		Size          int64
		Configuration struct{ Servers msgpack.CountedServers }
	}
	if err := json.Unmarshal(r.Meta, &meta); err != nil {
		// The error may quote a whole value.
		return fmt.Errorf("the archive's %s can't be used: %.160v", metaName, err)
	}
	r.Size = meta.Size
	return nil
}

// verify returns io.EOF if all checksums match. The caller must have read the tar file to its end.
func (r *Reader) verify() error {
	metaSum := sha256.Sum256(r.Meta)
	switch err := r.unzipped.finishMember(); {
	case err != nil:
		return unreadable(err)
	case r.unzipped.err == io.EOF && (r.Meta == nil || r.sums == nil):
		// The gzip file ends in the middle of the tar file.
		return unreadable(io.ErrUnexpectedEOF)
	case r.Meta == nil || r.sums == nil || !r.hasState && r.Size != 0:
		return errIncomplete
	case !lists(r.sums, metaName, metaSum[:]):
		return mismatch(metaName)
	case !lists(r.sums, stateName, r.stateSum.Sum(nil)):
		return mismatch(stateName)
	case r.listed != r.Size:
		return r.wrongSize(r.listed)
	default:
		return io.EOF
	}
}

func mismatch(name string) error {
	return fmt.Errorf("the archive is damaged: %s does not match its checksum in %s", name, sumsName)
}

func (r *Reader) wrongSize(size int64) error {
	return fmt.Errorf("the archive is damaged: its state has %d bytes, and should have %d", size, r.Size)
}

// unreadable wraps an error from reading a backup archive in a message that says whether the
// archive is truncated or damaged. The result never matches io.EOF.
func unreadable(err error) error {
	var corrupt flate.CorruptInputError
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF):
		return fmt.Errorf("the archive is cut off: %w", io.ErrUnexpectedEOF)
	case err == gzip.ErrHeader || err == gzip.ErrChecksum || err == tar.ErrHeader || err == errCorrupt || errors.As(err, &corrupt):
		return fmt.Errorf("the file is not a backup archive, or it is damaged: %w", err)
	default:
		return fmt.Errorf("reading the archive: %w", err)
	}
}
