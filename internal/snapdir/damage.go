package snapdir

import (
	"fmt"
	"path/filepath"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file knows, without reading their states, which snapshots a server could not start from.

// NoteVerified records the result of verifying all of a snapshot. An error that shows no damage,
// such as a missing permission, changes nothing.
func (s *Store) NoteVerified(id string, err error) {
	if err == nil {
		s.damaged.Delete(id)
	} else if vfs.ShowsDamage(err) {
		s.damaged.Store(id, err)
	}
}

// noteWrongChecksum records that a read has found other bytes than were written.
func (s *Store) noteWrongChecksum(id string) {
	s.NoteVerified(id, fmt.Errorf("%s: %w", filepath.Join(s.Dir, id, stateName), errCRCMismatch))
}

// Damage returns an error if the snapshot that [Store.Covering] finds for an index is missing,
// incomplete, or known to be damaged. It returns nil for the index 0, and if the files can't be read.
func (s *Store) Damage(index uint64) error {
	if index == 0 {
		return nil
	}
	// No snapshot is removed while this lock is held.
	s.names.RLock()
	defer s.names.RUnlock()
	id, err := s.covering(index)
	if err == nil {
		return s.damageOf(id)
	}
	return onlyDamage(err)
}

func (s *Store) damageOf(id string) error {
	if err := s.checkFiles(id); err != nil {
		return onlyDamage(err)
	}
	known, _ := s.damaged.Load(id)
	err, _ := known.(error)
	return err
}

// checkFiles returns an error unless a snapshot has valid metadata, and a state of the right size.
func (s *Store) checkFiles(id string) error {
	meta, err := s.readMeta(id)
	if err != nil {
		return fmt.Errorf("%s: %w", filepath.Join(s.Dir, id, metaName), err)
	}
	name := filepath.Join(s.Dir, id, stateName)
	f, err := s.fs.Open(name)
	if err != nil {
		return err
	}
	defer f.Close() // nothing was written, so the error does not matter
	info, err := f.Stat()
	if err == nil && info.Size() != meta.Size {
		err = fmt.Errorf("%s: state has %d bytes, its metadata says %d", name, info.Size(), meta.Size)
	}
	return err
}

func onlyDamage(err error) error {
	if vfs.IsUnreadable(err) {
		return nil
	}
	return err
}

// IsIntactAt reads all of the snapshot that [Store.Covering] finds for an index, and reports whether
// its checksum is right. It returns false early once stopping is closed.
func (s *Store) IsIntactAt(index uint64, stopping <-chan struct{}) bool {
	id, err := s.Covering(index)
	return err == nil && s.isIntact(id, stopping)
}
