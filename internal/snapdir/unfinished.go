package snapdir

import (
	"errors"
	"io"
	"io/fs"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file flags a snapshot whose sink was closed while the FSM's Persist was still running. Such
// a snapshot is durable and listed, but Persist may yet fail. The flag is an empty file that
// becomes durable together with the snapshot, so the next start finds it after a crash.

// unfinishedName is the name of the empty file that flags a snapshot as unfinished.
const unfinishedName = "unfinished"

// FinishFlagged is like Finish, but the snapshot is flagged as unfinished until Confirm is called.
func (s *Sink) FinishFlagged() error {
	s.isFlagged = true
	return s.Finish()
}

// Reopen takes FinishFlagged back, so that the snapshot is unlisted and more can be written. After
// an error, EndTrial removes what is left of it.
func (s *Sink) Reopen() error {
	s.setLive(true)
	if err := s.store.rename(strings.TrimSuffix(s.tmp, tmpSuffix), s.tmp); err != nil {
		s.setLive(false)
		return err
	}
	s.store.onTrial.Delete(s.meta.ID)
	s.store.sizes.Delete(s.meta.ID)
	if err := s.reopenFiles(); err != nil {
		return errors.Join(err, s.discard())
	}
	return nil
}

func (s *Sink) reopenFiles() error {
	// After a crash, the snapshot must not have its name with other contents.
	if err := s.store.syncNames(); err != nil {
		return err
	}
	if err := s.store.fs.Remove(filepath.Join(s.tmp, unfinishedName)); err != nil {
		return err
	}
	f, err := s.store.fs.OpenReadWrite(filepath.Join(s.tmp, stateName))
	if err != nil {
		return err
	}
	s.isFlagged, s.state = false, spaceFreeingFile{f, s.store}
	old := s.w
	s.w = newStateWriter(s.state, old.buffer, old.flush)
	s.w.crc, s.w.size, s.w.stop = old.crc, s.meta.Size, old.stop
	_, err = f.Seek(0, io.SeekEnd)
	return err
}

// writeFlag creates the empty file that flags the sink's snapshot as unfinished.
func (s *Sink) writeFlag() error {
	f, err := s.store.create(filepath.Join(s.tmp, unfinishedName))
	if err != nil {
		return err
	}
	return f.Close()
}

// Confirm durably removes the flag by which FinishFlagged has recorded the snapshot as unfinished.
func (s *Sink) Confirm() error {
	dir := strings.TrimSuffix(s.tmp, tmpSuffix)
	err := s.store.fs.Remove(filepath.Join(dir, unfinishedName))
	if err == nil {
		err = s.store.fs.SyncDir(dir)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil // a newer snapshot has replaced this one
	}
	return err
}

// IsFlagged reports whether the snapshot with this ID is flagged as unfinished: its sink was closed
// by FinishFlagged, and Confirm has not followed. After an error the answer is unknown.
func (s *Store) IsFlagged(id string) (bool, error) {
	f, err := s.fs.Open(filepath.Join(s.Dir, id, unfinishedName))
	if vfs.IsUnreadable(err) {
		return false, err
	}
	if err == nil {
		_ = f.Close() // nothing was written, so the error does not matter
	}
	return err == nil, nil
}
