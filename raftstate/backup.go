package raftstate

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"github.com/hashicorp/raft/internal/archive"
)

// ReadState returns the state in a backup or a snapshot of the service, and needs no server. It
// reads either of these from r:
//
//   - An archive from raftctl backup or [raft.Raft.Backup], whose checksums it verifies. The backup
//     of hosts of groups is a directory with one such archive for each group.
//   - The file state.bin of a snapshot, or the reader from [raft.SnapshotStore.Open]. The file has
//     no checksum of its own, so only the store's reader reveals damage that leaves valid values.
//     A snapshot lacks the log's later entries, and may be that of an uncommitted restore.
//
// ReadState fails if the input is damaged, is of another service, or needs a newer version of this
// service. If the input is cut off, the error matches [io.ErrUnexpectedEOF].
func (m *Machine[S]) ReadState(r io.Reader) (none S, err error) {
	var replicated image[S]
	err = withUnpackedSnapshot(r, func(snapshot io.Reader) (err error) {
		replicated, err = m.readSnapshot(snapshot)
		return err
	})
	if err != nil {
		return none, fmt.Errorf("raftstate: reading a state: %w", err)
	}
	return replicated.State, nil
}

// gzipMagic begins every backup, and no snapshot.
const gzipMagic = "\x1f\x8b"

// withUnpackedSnapshot calls read with the snapshot in r, which holds either a backup archive or a
// bare snapshot. It verifies an archive's checksums.
func withUnpackedSnapshot(r io.Reader, read func(snapshot io.Reader) error) error {
	if isDirectory(r) {
		return errors.New("the input is a directory: open a snapshot's state.bin, or one group's archive in a backup of hosts")
	}
	src := bufio.NewReader(r)
	switch start, err := src.Peek(len(gzipMagic)); {
	case err == io.EOF:
		return fmt.Errorf("the input is empty or cut off: %w", io.ErrUnexpectedEOF)
	case err != nil:
		return err
	case string(start) != gzipMagic:
		return read(src)
	}
	snapshot, err := archive.NewReader(src)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	err = read(snapshot)
	// Read on to the checksums at the end. Their error takes precedence, because damage can make
	// read report another service or version.
	_, archiveErr := io.Copy(io.Discard, snapshot)
	return cmp.Or(archiveErr, err)
}

// isDirectory reports whether r is an open directory.
func isDirectory(r io.Reader) bool {
	file, ok := r.(fs.File)
	if !ok {
		return false
	}
	info, err := file.Stat()
	return err == nil && info.IsDir()
}
