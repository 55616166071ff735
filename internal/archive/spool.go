package archive

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"github.com/hashicorp/raft/internal/vfs"
)

const (
	spoolMemory = 8 << 20   // a spool needs a file only beyond this many bytes
	spareSpace  = 256 << 20 // the disk space in bytes that a spool leaves free for the Raft log
)

// spaceOf measures the free disk space. It is a variable so that tests can replace it.
var spaceOf = vfs.SpaceOf

// spool buffers data for later reading: the beginning in memory, and the rest in a temporary file
// that only its owner can read. The file may share a disk with the Raft log. The spool therefore
// always leaves spareSpace bytes free, plus room for the two snapshots that are written when a
// backup is restored.
type spool struct {
	stateSize int64
	size      int64 // the number of bytes written
	memory    bytes.Buffer
	file      *os.File
	hasName   bool // the file must be removed after closing: this system cannot remove an open file
}

// reserve returns an error unless the spool has room for the given number of additional bytes. It
// creates the temporary file if those bytes do not fit in memory.
func (s *spool) reserve(more int64) (err error) {
	if s.file == nil && more <= spoolMemory-s.size {
		return nil
	}
	if free := spaceOf(os.TempDir()).Free; more > free || (free-more-spareSpace)/2 < s.stateSize {
		return fmt.Errorf("%s has only %d MB free", os.TempDir(), free/1e6)
	}
	if s.file == nil {
		if s.file, err = os.CreateTemp("", "raft-backup-*.tmp"); err == nil {
			// The space of an unlinked file is freed even after a crash.
			s.hasName = os.Remove(s.file.Name()) != nil
		}
	}
	return err
}

// Write appends bytes for which reserve has found room.
func (s *spool) Write(p []byte) (int, error) {
	s.size += int64(len(p))
	if s.file == nil {
		return s.memory.Write(p)
	}
	return s.file.Write(p)
}

// content returns a reader of all that was written.
func (s *spool) content() io.Reader {
	inMemory := bytes.NewReader(s.memory.Bytes())
	if s.file == nil {
		return inMemory
	}
	return io.MultiReader(inMemory, io.NewSectionReader(s.file, 0, s.size-inMemory.Size()))
}

// close deletes the temporary file. A reader returned by content may still be in use; its reads of
// the file then fail.
func (s *spool) close() {
	if s.file == nil {
		return
	}
	_ = s.file.Close() // the data is not needed any more
	if s.hasName {
		_ = os.Remove(s.file.Name())
	}
}
