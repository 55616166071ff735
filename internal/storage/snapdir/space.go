package snapdir

import (
	"errors"
	"io"
	"slices"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file frees disk space for snapshots, and prevents snapshots from using the space that the
// log needs (R35).

// SetBase tells the store the ID of the base snapshot, which the log's entries follow. Snapshots
// older than the base may be deleted to free space.
func (s *Store) SetBase(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.base = id
}

// freeSpace tries to free n bytes of disk space, and reports whether it freed anything. It first
// frees the snapshots that are removed already, and then shrinks the reserve file. Failing that, it
// deletes the oldest snapshot, if that is older than the snapshot set by SetBase. If that base is
// damaged, it is deleted instead, so that the older one stays until there is a replacement. The
// caller holds s.mu.
func (s *Store) freeSpace(n int) bool {
	if s.FreeRemoved() || s.Reserve != nil && s.Reserve.GiveSome(int64(max(n, minFreed))) {
		return true
	}
	all, err := s.List()
	at := slices.IndexFunc(all, func(meta *Meta) bool { return meta.ID == s.base })
	if err != nil || at < 0 || at == len(all)-1 {
		return false
	}
	spare := all[len(all)-1].ID
	if s.damageOf(s.base) != nil {
		// A good copy may have been put back, or an I/O error may have passed.
		switch _, state, err := s.Open(s.base); {
		case err == nil:
			_ = state.Close() // nothing was written
		case vfs.IsUnreadable(err):
			return false
		default:
			spare = s.base
		}
	}
	return errors.Join(s.hide(spare), s.removeLeftovers(nil)) == nil
}

// refillReserve restores the reserve file to its full size, if the disk has enough free space. The
// reserve lets a later snapshot be written on a full disk.
func (s *Store) refillReserve() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Reserve != nil {
		_ = s.Reserve.Keep() // on failure, the next snapshot tries again
	}
}

// create creates a file of a snapshot, freeing disk space if necessary.
func (s *Store) create(name string) (vfs.File, error) {
	f, err := s.fs.Create(name)
	for vfs.IsFull(err) && s.lockAndFreeSpace(minFreed) {
		f, err = s.fs.Create(name)
	}
	if err != nil {
		return nil, err
	}
	return spaceFreeingFile{f, s}, nil
}

func (s *Store) lockAndFreeSpace(n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.freeSpace(n)
}

// spaceFreeingFile is a snapshot file whose Write frees space and retries when the disk is full.
// Sync is never retried, because a failed sync has lost the written data.
type spaceFreeingFile struct {
	vfs.File
	store *Store
}

func (f spaceFreeingFile) evict(size int64) { vfs.Evict(f.File, size) }

func (f spaceFreeingFile) Write(p []byte) (n int, err error) {
	for !f.store.leavesHeadroom(len(p)) {
		if !f.store.lockAndFreeSpace(len(p)) {
			return 0, ErrTooLarge
		}
	}
	for {
		written, err := f.File.Write(p[n:])
		n += written
		if !vfs.IsFull(err) || !f.store.lockAndFreeSpace(len(p)-n) {
			return n, err
		}
	}
}

var ErrTooLarge = errors.New("the snapshot does not fit on the disk beside the log: free some space")

// leavesHeadroom reports whether the disk would still have the free space that the log needs
// (s.Headroom) after a write of n bytes.
func (s *Store) leavesHeadroom(n int) bool {
	headroom := s.Headroom.Load()
	if headroom == 0 {
		return true
	}
	space := s.Watch.Measure()
	return space.Total == 0 || space.Free-int64(n) >= headroom
}

// SizeOf returns the size of a snapshot's state, or 0 if its metadata cannot be read.
func (s *Store) SizeOf(id string) int64 {
	meta, err := s.readMeta(id)
	if err != nil {
		return 0
	}
	return meta.Size
}

// SizeOfOlder returns the bytes that the store can free by deleting the snapshots that are older than
// the one with the ID base.
func (s *Store) SizeOfOlder(base string) (size int64) {
	newer, _ := parseID(base)
	entries, _ := s.fs.ReadDir(s.Dir) // what can't be listed can't be deleted
	for _, e := range entries {
		if m, ok := parseID(e.Name()); ok && m.Compare(newer) < 0 {
			size += s.SizeOf(m.ID)
		}
	}
	return size
}

// RemoveOlderThan deletes the snapshots that are older than the snapshot with the ID base. It
// returns true if it has attempted a deletion. It verifies the base snapshot first, because the
// older snapshots are the fallback if the base is damaged. Verifying is expensive, so a repeated
// call with the same base does nothing.
func (s *Store) RemoveOlderThan(base string, stopping <-chan struct{}) bool {
	s.mu.Lock()
	isDone := s.pruned == base
	s.pruned = base
	s.mu.Unlock()
	if isDone {
		return false
	}
	all, _ := s.List() // List and Remove log their own failures
	at := slices.IndexFunc(all, func(meta *Meta) bool { return meta.ID == base })
	if at < 0 || at == len(all)-1 || !s.isIntact(base, stopping) {
		return false
	}
	for _, old := range all[at+1:] {
		_ = s.Remove(old.ID)
	}
	s.FreeRemoved()
	s.refillReserve()
	return true
}

// isIntact reads a snapshot and reports whether its checksum is right. It returns false early once
// stopping is closed.
func (s *Store) isIntact(id string, stopping <-chan struct{}) bool {
	_, state, err := s.OpenStream(id)
	if err != nil {
		return false
	}
	defer state.Close() // nothing was written, so the error does not matter
	EndWith(state, stopping, errStopped)
	_, err = io.Copy(io.Discard, state)
	return err == nil
}
