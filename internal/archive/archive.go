// Package archive writes and reads backups in the format of github.com/hashicorp/raft-snapshot: a gzipped tar
// file with a snapshot's metadata, its state, and the checksums of both. Both directions stream the state.
package archive

import (
	"archive/tar"
	"bytes"
	"compress/flate"
	"compress/gzip"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"time"
)

// The files of an archive, in the order in which they are written. Readers skip any other file, such as a
// sealed copy of the checksums.
const (
	metaName  = "meta.json"
	stateName = "state.bin"
	sumsName  = "SHA256SUMS"
)

// maxMeta limits the size in bytes of a backup's metadata and checksum files, which are read into memory. It
// allows for a configuration with very many servers.
const maxMeta = 64 << 20

// Origin says where and when a backup was made. Its fields follow those of the snapshot in meta.json, where other readers
// ignore them; raft-snapshot would refuse a file of their own.
type Origin struct {
	Cluster string    `json:",omitempty"` // the cluster's ID in hexadecimal, if it had one
	Group   string    `json:",omitempty"`
	Time    time.Time `json:",omitzero"`

	RequiredVersion uint64 `json:",omitempty"` // the version of the service that the state may need
}

// Write writes a backup archive to w: a snapshot's metadata, its state, and the checksums of both. state must
// yield exactly size bytes.
func Write(w io.Writer, meta []byte, state io.Reader, size int64) error {
	z, err := newGzipWriter(w)
	if err != nil {
		return err
	}
	t := tar.NewWriter(z)
	var sums []byte
	add := func(name string, content io.Reader, size int64) error {
		sum := sha256.New()
		if err := t.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: size, ModTime: time.Now()}); err != nil {
			return err
		}
		if n, err := io.Copy(t, io.TeeReader(content, sum)); err != nil {
			return err
		} else if n != size {
			return fmt.Errorf("%s has %d bytes, and should have %d", name, n, size)
		}
		sums = append(sums, sumLine(name, sum.Sum(nil))...)
		return nil
	}
	if err := add(metaName, bytes.NewReader(meta), int64(len(meta))); err != nil {
		return err
	}
	if err := add(stateName, state, size); err != nil {
		return err
	}
	if err := add(sumsName, bytes.NewReader(sums), int64(len(sums))); err != nil {
		return err
	}
	if err := t.Close(); err != nil {
		return err
	}
	return z.Close()
}

// sumLine returns the line of SHA256SUMS for a file.
func sumLine(name string, sum []byte) []byte { return fmt.Appendf(nil, "%x  %s\n", sum, name) }

// gzipWriter writes a gzip stream with the optional header checksum, which compress/gzip verifies but cannot
// write. Without it, damage to six bytes of the header would go unnoticed.
type gzipWriter struct {
	w         io.Writer
	deflate   *flate.Writer
	crc, size uint32 // checksum and length of the uncompressed data; the length wraps around
}

func newGzipWriter(w io.Writer) (*gzipWriter, error) {
	const methodDeflate, flagHeaderCRC, unknownOS = 8, 2, 255
	header := []byte{0x1f, 0x8b, methodDeflate, flagHeaderCRC, 0, 0, 0, 0, 0, unknownOS}
	if _, err := w.Write(binary.LittleEndian.AppendUint16(header, uint16(crc32.ChecksumIEEE(header)))); err != nil {
		return nil, err
	}
	deflate, err := flate.NewWriter(w, flate.DefaultCompression)
	return &gzipWriter{w: w, deflate: deflate}, err
}

func (z *gzipWriter) Write(p []byte) (int, error) {
	z.crc, z.size = crc32.Update(z.crc, crc32.IEEETable, p), z.size+uint32(len(p))
	return z.deflate.Write(p)
}

func (z *gzipWriter) Close() error {
	if err := z.deflate.Close(); err != nil {
		return err
	}
	return binary.Write(z.w, binary.LittleEndian, [2]uint32{z.crc, z.size})
}

// Reader reads the state from an archive. The checksums come last, so neither the fields nor the state are
// verified until Read has returned io.EOF.
type Reader struct {
	Meta []byte // the content of meta.json
	Size int64  // the length of the state

	// Packed is the time of the state's file in the archive. It dates a backup that has no Origin.
	Packed time.Time

	unzipped io.Reader
	files    *tar.Reader
	stateSum hash.Hash
	sums     []byte // the content of SHA256SUMS, once it has been read
	err      error  // returned by all further calls of Read
}

var errIncomplete = errors.New("the archive is no backup: it needs meta.json, state.bin and SHA256SUMS, once each and in this order")

// NewReader reads an archive up to the start of the state.
func NewReader(archive io.Reader) (*Reader, error) {
	unzipped, err := gzip.NewReader(archive)
	if err != nil {
		return nil, unreadable(err)
	}
	r := &Reader{unzipped: unzipped, files: tar.NewReader(unzipped), stateSum: sha256.New()}
	state, err := r.nextState()
	if err != nil {
		return nil, unreadable(err)
	}
	if state == nil || r.Meta == nil {
		return nil, errIncomplete
	}
	r.Size, r.Packed = state.Size, state.ModTime
	return r, nil
}

// Read reads the next bytes of the snapshot's state from the backup archive. It returns io.EOF only after it
// has read the whole archive and found it intact.
func (r *Reader) Read(p []byte) (int, error) {
	if r.err != nil {
		return 0, r.err
	}
	n, err := r.files.Read(p)
	r.stateSum.Write(p[:n])
	if err == io.EOF {
		r.err = r.verify()
	} else if err != nil {
		r.err = unreadable(err)
	}
	return n, r.err
}

// verify reads the rest of the archive, and returns io.EOF if all checksums match.
func (r *Reader) verify() error {
	metaSum := sha256.Sum256(r.Meta)
	second, err := r.nextState()
	if err == nil {
		_, err = io.Copy(io.Discard, r.unzipped) // gzip verifies its own checksum at the end
	}
	switch {
	case err != nil:
		return unreadable(err)
	case second != nil || r.sums == nil:
		return errIncomplete
	case !bytes.Contains(r.sums, sumLine(metaName, metaSum[:])):
		return mismatch(metaName)
	case !bytes.Contains(r.sums, sumLine(stateName, r.stateSum.Sum(nil))):
		return mismatch(stateName)
	default:
		return io.EOF
	}
}

// nextState advances to the next state.bin in a backup archive and returns its tar header, or nil at the end. It
// reads the metadata and checksum files that it passes into memory.
func (r *Reader) nextState() (*tar.Header, error) {
	for {
		head, err := r.files.Next()
		switch {
		case err == io.EOF:
			return nil, nil
		case err != nil || head.Name == stateName:
			return head, err
		case head.Name == metaName && r.Meta == nil:
			r.Meta, err = readSmall(r.files, head.Size)
		case head.Name == sumsName:
			r.sums, err = readSmall(r.files, head.Size)
		}
		if err != nil {
			return nil, err
		}
	}
}

func readSmall(r io.Reader, size int64) ([]byte, error) {
	if size > maxMeta {
		return nil, fmt.Errorf("%d bytes of metadata", size)
	}
	return io.ReadAll(r)
}

func mismatch(name string) error {
	return fmt.Errorf("the archive is damaged: %s is not what %s says", name, sumsName)
}

// unreadable wraps an error from reading a backup archive in a message that says whether the archive is
// truncated or damaged. The result never matches io.EOF.
func unreadable(err error) error {
	var corrupt flate.CorruptInputError
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF):
		return fmt.Errorf("the archive is cut off: %w", io.ErrUnexpectedEOF)
	case err == gzip.ErrHeader || err == gzip.ErrChecksum || err == tar.ErrHeader || errors.As(err, &corrupt):
		return fmt.Errorf("this is no archive of a backup, or it is damaged: %w", err)
	default:
		return fmt.Errorf("reading the archive: %w", err)
	}
}
