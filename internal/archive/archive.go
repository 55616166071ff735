// Package archive writes and reads backups in the format of github.com/hashicorp/raft-snapshot: a
// gzipped tar file with a snapshot's metadata, its state, and the checksums of both. Both
// directions stream the state.
package archive

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"time"
)

// The files of an archive, in the order in which they are written. Readers skip any other file,
// such as a sealed copy of the checksums.
const (
	metaName  = "meta.json"
	stateName = "state.bin"
	sumsName  = "SHA256SUMS"
)

// maxMeta limits the size in bytes of a backup's metadata file and of its checksum file, both of
// which are read into memory. The limit leaves 256 bytes of metadata for each server in a
// configuration of the maximum size.
const maxMeta = 16 << 20

// Origin says where and when a backup was made. Its fields are stored in meta.json after the
// snapshot's own fields, and other programs ignore them there. They cannot have a file of their
// own, because raft-snapshot would refuse such an archive.
type Origin struct {
	Cluster string    `json:",omitempty"` // the cluster's ID in hexadecimal, if it had one
	Group   string    `json:",omitempty"`
	Time    time.Time `json:",omitzero"`

	// RequiredVersion is the oldest version of the service that is sure to be able to read the
	// state.
	RequiredVersion uint64 `json:",omitempty"`
}

// Write writes a backup archive to w: a snapshot's metadata, its state, and the checksums of both.
// state must yield exactly size bytes. w may be an [Announcer].
func Write(w io.Writer, meta []byte, state io.Reader, size int64) error {
	if len(meta) > maxMeta {
		return tooLarge(metaName)
	}
	var sums bytes.Buffer
	files := []file{
		newFile(metaName, int64(len(meta)), bytes.NewReader(meta)),
		newFile(stateName, size, state),
		newFile(sumsName, int64(2*(2*sha256.Size+len("  \n"))+len(metaName+stateName)), &sums),
	}
	z := newZipper(w, tarLength(files))
	defer z.release()
	t := tar.NewWriter(z)
	for _, f := range files {
		if err := t.WriteHeader(&f.Header); err != nil {
			return err
		}
		sum := sha256.New()
		if n, err := io.Copy(t, io.TeeReader(f.content, sum)); err != nil {
			return err
		} else if n != f.Size {
			return fmt.Errorf("%s has %d bytes, and should have %d", f.Name, n, f.Size)
		}
		fmt.Fprintf(&sums, "%x  %s\n", sum.Sum(nil), f.Name)
	}
	if err := t.Close(); err != nil {
		return err
	}
	return z.Close()
}

// file is a file that is about to be written into an archive.
type file struct {
	tar.Header
	content io.Reader
}

func newFile(name string, size int64, content io.Reader) file {
	return file{tar.Header{Name: name, Mode: 0o600, Size: size, ModTime: time.Now()}, content}
}

// tarLength returns the length of a tar file before compression.
func tarLength(files []file) int64 {
	const record = 512
	length := int64(2 * record) // two empty records end a tar file
	for _, f := range files {
		// The header of a file of 8 GiB or more takes several records.
		var head bytes.Buffer
		// An invalid header is reported later, when Write writes it.
		_ = tar.NewWriter(&head).WriteHeader(&f.Header)
		length += int64(head.Len()) + parts(f.Size, record)*record
	}
	return length
}

// parts returns how many parts of at most size bytes make up a total.
func parts(total, size int64) int64 { return (total + size - 1) / size }

func tooLarge(name string) error {
	return fmt.Errorf("%s has more than the %d MiB that a backup allows", name, maxMeta>>20)
}
