package raftwal

import (
	"cmp"
	"slices"

	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// This file verifies the files of a store that is in use.

func init() {
	private.LogFilesOf = func(log any) private.LogFiles {
		if s, ok := log.(*Store); ok {
			if _, isOnDisk := s.dir.FS.(vfs.OS); isOnDisk {
				return logFiles{s}
			}
		}
		return nil
	}
}

// logFiles implements private.LogFiles, so that Store does not have to export the methods.
type logFiles struct{ *Store }

func (s logFiles) WatchReads(failed func(error)) { s.onFailedRead.Store(&failed) }

// noteFailedRead reports the error of a read to the function of WatchReads, and returns the error.
func (s *Store) noteFailedRead(err error) error {
	if failed := s.onFailedRead.Load(); failed != nil {
		(*failed)(err)
	}
	return err
}

func (s logFiles) Verify(source vfs.Source) (unread error) {
	s.writing.Lock()
	all, ends := make([]*wal.Segment, len(s.segments)), make([]int64, len(s.segments))
	for i, g := range s.segments {
		all[i], ends[i] = g.Segment, g.End
	}
	s.writing.Unlock()
	for i, g := range all {
		err := g.Verify(source(g.Name), ends[i], verifyRecord)
		if err != nil { // a disk may fail one read and then work again
			err = g.Verify(source(g.Name), ends[i], verifyRecord)
		}
		switch {
		case err == nil || !s.uses(g):
		case vfs.ShowsDamage(err):
			return err
		default:
			unread = cmp.Or(unread, err)
		}
	}
	return unread
}

func (s logFiles) CheckNames() error {
	s.mu.RLock()
	files := make([]*wal.Segment, len(s.segments))
	for i, g := range s.segments {
		files[i] = g.Segment
	}
	s.mu.RUnlock()
	return wal.CheckNames(files)
}

func (s logFiles) AwaitRemovals() { _ = s.dir.AwaitRemovals() } // the next call tries again

func (s logFiles) SyncRemovals() error {
	s.writing.Lock() // waits for a segment that is being retired
	defer s.writing.Unlock()
	if err := s.dir.AwaitRemovals(); err != nil {
		return err
	}
	return s.dir.Fail(s.dir.FS.SyncDir(s.dir.Path))
}

// uses reports whether a file is still a part of the log.
func (s *Store) uses(file *wal.Segment) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.ContainsFunc(s.segments, func(g *segment) bool { return g.Segment == file })
}

// verifyRecord verifies the entries of a record. Package wal has verified the rest.
func verifyRecord(file *wal.Segment, h wal.Head, body []byte) (err error) {
	if h.Kind == wal.KindEntries {
		_, err = verifyFrames(file, h, body)
	}
	return err
}
