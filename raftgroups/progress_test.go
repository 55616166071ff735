package raftgroups

import (
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/vfs"
)

// slowStates is a file system on which each read of a snapshot's state takes a minute.
type slowStates struct{ vfs.FS }

type slowState struct{ vfs.File }

func (s slowStates) Open(name string) (vfs.File, error) {
	f, err := s.FS.Open(name)
	if err == nil && filepath.Base(name) == "state.bin" {
		f = slowState{f}
	}
	return f, err
}

func (f slowState) Read(p []byte) (int, error) {
	time.Sleep(time.Minute)
	return f.File.Read(p)
}

func TestSlowVerificationOfASnapshotIsLogged(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.start("a")
		group := c.foundWithSnapshots()
		c.kill("a")
		var isLogged atomic.Bool
		m, config := c.hosts["a"], c.config
		m.drive = m.drive.Restart()
		config.ID, config.Stream = "a", c.network.Listen("a")
		config.Logger = slog.New(logHook(func(r slog.Record) {
			if r.Message == "snapshot verification progress" {
				isLogged.Store(true)
			}
		}))
		var err error
		m.Host, err = open(config, slowStates{m.fileSystem()})
		must(c, err)
		if c.open("a", group); !isLogged.Load() {
			t.Error("the host has not logged the progress")
		}
	})
}
