package snapdir

import (
	"fmt"
	"io"
	"math"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file verifies a snapshot while the store is in use, and names damaged files.

// WatchReads makes the store call failed, which must not block, whenever it can't read a snapshot.
func (s *Store) WatchReads(failed func()) { s.onFailedRead.Store(&failed) }

// noteFailedRead calls the function that was passed to WatchReads, if there is one.
func (s *Store) noteFailedRead() {
	if failed := s.onFailedRead.Load(); failed != nil {
		(*failed)()
	}
}

// noteUnlisted reports a directory with damaged metadata, but only once, because such a directory
// is never removed.
func (s *Store) noteUnlisted(name string) {
	if _, isKnown := s.unlisted.LoadOrStore(name, true); !isKnown {
		s.noteFailedRead()
	}
}

// IsOnDisk reports whether the store's files are the operating system's.
func (s *Store) IsOnDisk() bool {
	_, ok := s.fs.(vfs.OS)
	return ok
}

// Covering returns the ID of the newest snapshot that ends at the given index. If there is none, it
// returns the next later snapshot, which may just have replaced that one. Covering goes by the
// names alone, so it also finds a snapshot with damaged metadata.
func (s *Store) Covering(index uint64) (id string, err error) {
	s.names.RLock()
	defer s.names.RUnlock()
	return s.covering(index)
}

func (s *Store) covering(index uint64) (id string, err error) {
	entries, err := s.fs.ReadDir(s.Dir)
	if err != nil {
		return "", err
	}
	var best *Meta
	for _, e := range entries {
		// A copy that an operator has put beside a snapshot has no name of this store.
		m, isOwn := parseID(e.Name())
		if m.Index < index || !e.IsDir() || strings.HasSuffix(m.ID, tmpSuffix) || !isOwn && !s.hasMeta(m.ID) {
			continue
		}
		if best == nil || m.Index < best.Index || m.Index == best.Index && m.Compare(best) > 0 {
			best = m
		}
	}
	if best == nil {
		return "", fmt.Errorf("the snapshot of entry %d is missing from %s", index, s.Dir)
	}
	return best.ID, nil
}

// hasMeta reports whether the snapshot with this ID has readable, valid metadata.
func (s *Store) hasMeta(id string) bool {
	_, err := s.readMeta(id)
	return err == nil
}

// VerifyFrom reads both files of a snapshot from source, and compares them with their checksums. An
// error names the file. The store may delete the snapshot meanwhile, so an error shows damage only
// if the snapshot is still in use afterwards.
func (s *Store) VerifyFrom(source vfs.Source, id string) error {
	name := filepath.Join(s.Dir, id, metaName)
	var meta *metaFile
	b, err := io.ReadAll(io.NewSectionReader(source(name), 0, math.MaxInt64))
	if err == nil {
		meta, err = decodeMeta(b, id, s.members)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	name = filepath.Join(s.Dir, id, stateName)
	var crc CRC64
	size, err := io.CopyBuffer(&crc, io.NewSectionReader(source(name), 0, math.MaxInt64), make([]byte, vfs.UncachedPiece))
	if err == nil {
		err = meta.check(crc, size)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// DamagedFile returns the path of the file that is at fault in a snapshot that does not open.
func (s *Store) DamagedFile(id string) string {
	if s.hasMeta(id) {
		return filepath.Join(s.Dir, id, stateName)
	}
	return filepath.Join(s.Dir, id, metaName)
}
