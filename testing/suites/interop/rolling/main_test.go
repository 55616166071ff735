//go:build unix

package main

import (
	"context"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/upgrade"
)

type cluster struct {
	*upgrade.Cluster
	t *testing.T
}

// found starts three servers of the last release, each with a snapshot. The third one leads.
func found(t *testing.T, p upgrade.Programs) *cluster {
	c := &cluster{upgrade.Found(t, p), t}
	for _, path := range []string{"/write", "/snapshot"} {
		for _, s := range c.Servers {
			upgrade.Must(t, upgrade.Await(time.Minute, func() error { return s.Call(path, new(int)) }))
		}
	}
	upgrade.Must(t, c.until(time.Minute, "transfer", "n3"))
	return c
}

// until repeats a command of raftctl until it exits with 0.
func (c *cluster) until(within time.Duration, args ...string) error {
	return upgrade.Await(within, func() error { return c.Raftctl(args...) })
}

// upgrade is one round of the manual's loop.
func (c *cluster) upgrade(s *upgrade.Server, within time.Duration, env ...string) error {
	if err := c.until(within, "status", "-restart", s.ID); err != nil {
		return err
	}
	upgrade.Must(c.t, s.Process.Signal(syscall.SIGTERM))
	<-s.Process.Exited()
	if end := s.Process.Crashed(); !end.Success() {
		c.t.Fatalf("%s has not shut down cleanly: %v", s.ID, end)
	}
	c.Start(s, c.Current, env...)
	return nil
}

// keepWriting writes through each server in turn. stop returns the number of acknowledged writes.
func (c *cluster) keepWriting() (stop func() int) {
	const longestPause = 10 * time.Second
	ctx, cancel := context.WithCancel(c.t.Context())
	var writer sync.WaitGroup
	acknowledged, last := 0, time.Now()
	writer.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			if err := c.Servers[i%len(c.Servers)].Call("/write", new(int)); err == nil {
				acknowledged, last = acknowledged+1, time.Now()
			} else if time.Since(last) > longestPause {
				c.t.Errorf("writes have failed for %v: %v", longestPause, err)
				return
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	c.t.Cleanup(writer.Wait)
	return func() int { cancel(); writer.Wait(); return acknowledged }
}

func (c *cluster) expectRows(least int, servers []*upgrade.Server) {
	for _, s := range servers {
		var n int
		if err := s.Call("/read", &n); err != nil || n < least {
			c.t.Errorf("%s has %d rows (%v), want at least %d", s.ID, n, err, least)
		}
	}
}

// The loop of docs/guides/upgrades.md upgrades processes from the last release while writes go on.
// It stops after one server if the new binary loses rows.
func TestUpgradeLoop(t *testing.T) {
	p := upgrade.Build(t)
	t.Run("healthy", func(t *testing.T) {
		c := found(t, p)
		stop := c.keepWriting()
		for _, s := range c.Servers {
			upgrade.Must(t, c.upgrade(s, 2*time.Minute))
		}
		upgrade.Must(t, c.until(2*time.Minute, "status", "-restart", "n1"))
		upgrade.Must(t, c.until(time.Minute, "compare"))
		upgrade.Must(t, c.until(time.Minute, "status"))
		c.expectRows(len(c.Servers)+stop(), c.Servers)
	})
	t.Run("faulty", func(t *testing.T) {
		c := found(t, p)
		stop := c.keepWriting()
		upgrade.Must(t, c.upgrade(c.Servers[0], 2*time.Minute, "LOSE_ROWS=1"))
		if c.upgrade(c.Servers[1], 15*time.Second, "LOSE_ROWS=1") == nil {
			t.Fatal("the loop has gone on to a second server")
		}
		c.expectRows(len(c.Servers)+stop(), c.Servers[1:])
	})
}
