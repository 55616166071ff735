package raftgroups

import (
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// openIn starts a host on the operating system's file system, at the address "a".
func (c *cluster) openIn(dir, id string) (*Host, error) {
	h, err := Open(Config{ID: id, Dir: dir, Stream: c.network.Listen(raft.ServerAddress("a")), Logger: slog.New(slog.DiscardHandler)})
	if err == nil {
		c.Cleanup(func() { must(c, h.Close(c.Context())) })
	}
	return h, err
}

// stored returns the directory of a stopped host "a", which has opened the group "g" with a list.
func (c *cluster) stored(hosts ...string) string {
	dir := c.TempDir()
	h, err := c.openIn(dir, "a")
	must(c, err)
	_, err = h.Open("g", new(counter), hosts...)
	must(c, errors.Join(err, h.Close(c.Context())))
	return dir
}

func (c *cluster) expectError(err error, text string) {
	c.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		c.Fatalf("the error is %v, want %q", err, text)
	}
}

func TestHostRefusesAnotherHostsDirectory(t *testing.T) {
	virtual(t, func(c *cluster) {
		dir := c.stored("a")
		_, err := c.openIn(dir, "b")
		c.expectError(err, `is the directory of the host "a"`)
		_, err = c.openIn(dir, "a")
		must(c, err)
	})
}

func TestSoleHostRefusesToStartWithoutItsLog(t *testing.T) {
	virtual(t, func(c *cluster) {
		dir := c.stored("a")
		log, away := layout.SharedLog(dir), filepath.Join(c.TempDir(), "away")
		must(c, os.Rename(log, away))
		_, err := c.openIn(dir, "a")
		c.expectError(err, "mount the log's volume")
		must(c, os.Mkdir(log, 0o700))
		_, err = c.openIn(dir, "a")
		c.expectError(err, "mount the log's volume")

		must(c, errors.Join(os.Remove(log), os.Rename(away, log))) // the mount point is still empty
		h, err := c.openIn(dir, "a")
		must(c, err)
		_, err = h.Open("g", new(counter))
		must(c, err)
	})
}

func TestHostThatIsLeftAloneRefusesToStartWithoutItsLog(t *testing.T) {
	virtual(t, func(c *cluster) {
		dir := c.TempDir()
		h, err := c.openIn(dir, "a")
		must(c, err)
		c.start("b")
		c.open("b", "g", "a", "b")
		node, err := h.Open("g", new(counter), "a", "b")
		must(c, err)
		_, err = node.ReadIndex(c.Context()) // waits for a leader
		must(c, err)
		must(c, node.HaveServerRemoved(c.Context(), "b"))
		must(c, errors.Join(h.Close(c.Context()), os.RemoveAll(layout.SharedLog(dir))))
		_, err = c.openIn(dir, "a")
		c.expectError(err, "mount the log's volume")
	})
}

// Release 7 writes no sentinel file.
func TestLostGroupIsNotFoundedAgain(t *testing.T) {
	virtual(t, func(c *cluster) {
		dir := c.stored("a")
		must(c, errors.Join(os.RemoveAll(layout.SharedLog(dir)), os.Remove(filepath.Join(dir, sentinelName))))
		h, err := c.openIn(dir, "a")
		must(c, err)
		_, err = h.Open("g", new(counter), "a")
		c.expectError(err, "mount the log's volume")
		must(c, h.Remove("g"))
		_, err = h.Open("g", new(counter), "a")
		must(c, err)
	})
}

func TestSentinelIsWrittenAgainAfterAFailure(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.start("a")
		drive := c.hosts["a"].drive
		drive.SetBefore(func(op, path string) error {
			return map[string]error{"write " + sentinelName: syscall.ENOSPC}[op+" "+filepath.Base(path)]
		})
		c.found(1, "a")
		drive.SetBefore(func(_, _ string) error { return nil })
		c.await("a durable sentinel file", time.Minute, func() bool {
			f, err := drive.Crash(crashtest.Nothing).Open(filepath.Join(c.config.Dir, sentinelName))
			must(c, err)
			text, err := io.ReadAll(f)
			return err == nil && string(text) == sentinelText
		})
	})
}

func TestHostWithPeersStartsWithoutItsLog(t *testing.T) {
	virtual(t, func(c *cluster) {
		dir := c.stored(abc...)
		must(c, os.RemoveAll(layout.SharedLog(dir)))
		h, err := c.openIn(dir, "a")
		must(c, err)
		_, err = h.Open("g", new(counter), abc...)
		must(c, err)
	})
}
