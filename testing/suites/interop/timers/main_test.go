//go:build unix

package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/upgrade"
)

// Servers of the last release are upgraded and rolled back, one at a time, while writes go on. Each
// is killed as the leader, with timers and keys pending, and then leads with the other build.
func TestTimersAndKeysAcrossReleases(t *testing.T) {
	c := &cluster{Cluster: upgrade.Found(t, upgrade.Build(t)), t: t}
	stop := c.keepWriting()
	for _, binary := range []string{c.Current, c.Released} {
		for i, s := range c.Servers {
			c.raftctl("transfer", s.ID)
			inherited := c.setShortKey(s)
			if i > 0 { // The first server replays the whole log instead.
				c.await(func() error { return s.Call("/snapshot", new(any)) })
			}
			s.Process.Kill()
			c.Start(s, binary)
			c.raftctl("transfer", s.ID)
			c.awaitExpiry(s, inherited, c.setShortKey(s))
			c.raftctl("compare")
		}
	}
	keys := stop()
	for _, s := range c.Servers {
		c.await(func() error { return checkJobs(s, keys) })
	}
	c.raftctl("compare")
	t.Logf("%d writes were acknowledged", len(keys))
}

// The last release applies the first command of a new state alike, so such a cluster can be rolled back.
func TestNewStateAcrossReleases(t *testing.T) {
	c := &cluster{Cluster: upgrade.Plan(t, upgrade.Build(t)), t: t}
	const versioned = "VERSIONED=1"
	newer := c.Servers[0]
	c.Start(newer, c.Current, versioned)
	for _, s := range c.Servers[1:] {
		c.Start(s, c.Released, versioned)
	}
	var keys []string
	for range 2 {
		for _, s := range c.Servers {
			keys = append(keys, fmt.Sprint("key", len(keys)))
			c.await(func() error { _, err := scheduleOn(s, keys[len(keys)-1], time.Hour); return err })
			var got state
			if c.await(func() error { return s.Call("/read", &got) }); got.Version != 1 {
				t.Errorf("a call on %s has run at version %d", s.ID, got.Version)
			}
			c.await(func() error { return checkJobs(s, keys) })
		}
		c.raftctl("compare")
		newer.Process.Kill()
		c.Start(newer, c.Released, versioned)
	}
}

func scheduleOn(s *upgrade.Server, key string, keep time.Duration) (count int64, err error) {
	err = s.Call(fmt.Sprintf("/schedule/%s/%v", key, keep), &count)
	return count, err
}

// checkJobs checks that each key's write was applied once, and that every timer has fired once.
func checkJobs(s *upgrade.Server, keys []string) error {
	var got state
	if err := s.Call("/read", &got); err != nil {
		return err
	}
	for _, key := range keys {
		if j, _ := got.Jobs.Get(key); j.Scheduled != 1 {
			return fmt.Errorf("%s has applied %s %d times", s.ID, key, j.Scheduled)
		}
	}
	for key, j := range got.Jobs.All() {
		if j.Fired != j.Scheduled {
			return fmt.Errorf("on %s, the %d timers of %s have fired %d times", s.ID, j.Scheduled, key, j.Fired)
		}
	}
	return nil
}

type cluster struct {
	*upgrade.Cluster
	t         *testing.T
	shortKeys int
}

// await repeats a call until it succeeds.
func (c *cluster) await(try func() error) {
	c.t.Helper()
	upgrade.Must(c.t, upgrade.Await(time.Minute, try))
}

// raftctl repeats a command until it exits with 0. States that differ get no second chance.
func (c *cluster) raftctl(args ...string) {
	c.t.Helper()
	c.await(func() error {
		err := c.Raftctl(args...)
		if args[0] == "compare" && err != nil && strings.Contains(err.Error(), "Do not delete") {
			c.t.Fatalf("the states differ: %v", err)
		}
		return err
	})
}

// setShortKey makes a call with a new key that soon expires, and returns the key.
func (c *cluster) setShortKey(s *upgrade.Server) string {
	c.shortKeys++
	key := fmt.Sprint("short", c.shortKeys)
	c.await(func() error { return s.Call("/short/"+key, new(any)) })
	return key
}

// awaitExpiry repeats the call of each key until it is applied again.
func (c *cluster) awaitExpiry(s *upgrade.Server, keys ...string) {
	for _, key := range keys {
		c.await(func() error {
			count, err := scheduleOn(s, key, delay)
			if err == nil && count < 2 {
				return fmt.Errorf("the key %s has not expired", key)
			}
			return err
		})
	}
}

// keepWriting sends each write to all servers, with a key that outlasts the test. stop returns the
// keys of the acknowledged writes.
func (c *cluster) keepWriting() (stop func() []string) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var writer sync.WaitGroup
	var keys []string
	writer.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			key, isAcknowledged := fmt.Sprint("long", len(keys)), false
			for _, s := range c.Servers {
				if _, err := scheduleOn(s, key, time.Hour); err == nil {
					isAcknowledged = true
				}
			}
			if isAcknowledged {
				keys = append(keys, key)
			}
		}
	})
	c.t.Cleanup(writer.Wait)
	return func() []string { cancel(); writer.Wait(); return keys }
}
