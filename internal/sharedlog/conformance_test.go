package sharedlog_test

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/sharedlog"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// owner wraps the store of one group, so that closing the store also closes the shared log.
type owner struct {
	*sharedlog.Store
	log *sharedlog.Log
}

func (o owner) Close() error                { return errors.Join(o.Store.Close(), o.log.Close()) }
func (o owner) ReadsLogsOf() raft.LogStore  { return o }
func (o owner) SetsAllOf() raft.StableStore { return o }

func TestConformance(t *testing.T) {
	for name, size := range map[string]int64{"one segment": 0, "many segments": 16 << 10} {
		open := func(dir string) (owner, error) {
			l, err := sharedlog.Open(filepath.Join(dir, "log"), sharedlog.Options{SegmentSize: size, FS: &sharedlog.QuickFS{FS: wal.OS}})
			if err != nil {
				return owner{}, err
			}
			s, err := l.Store("group")
			return owner{s, l}, err
		}
		t.Run(name, func(t *testing.T) {
			t.Run("LogStore", func(t *testing.T) {
				rafttest.CheckLogStore(t, func(dir string) (raft.LogStore, error) { return open(dir) })
			})
			t.Run("StableStore", func(t *testing.T) {
				rafttest.CheckStableStore(t, func(dir string) (raft.StableStore, error) { return open(dir) })
			})
		})
	}
}
