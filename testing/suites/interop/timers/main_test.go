//go:build unix

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

const suites = "../.."

// Servers of the last release are upgraded and rolled back, one at a time, while writes go on. Each
// is killed as the leader, with timers and keys pending, and then leads with the other build.
func TestTimersAndKeysAcrossReleases(t *testing.T) {
	if testing.Short() {
		t.Skip("this test builds two releases and starts processes, so -short skips it")
	}
	if err := program.CheckRelease(t.Context(), suites, program.LastRelease); err != nil {
		need.Missing(t, need.History, err)
	}
	p, err := program.BuildUpgrade(t.Context(), suites, t.TempDir())
	must(t, err)
	c := found(t, p)
	stop := c.keepWriting()
	for _, binary := range []string{p.Current, p.Released} {
		for i, s := range c.servers {
			c.raftctl("transfer", s.id)
			inherited := c.setShortKey(s)
			if i > 0 { // The first server replays the whole log instead.
				c.await(func() error { return s.call("/snapshot", new(any)) })
			}
			s.process.Kill()
			c.start(s, binary)
			c.raftctl("transfer", s.id)
			c.awaitExpiry(s, inherited, c.setShortKey(s))
			c.raftctl("compare")
		}
	}
	keys := stop()
	for _, s := range c.servers {
		c.await(func() error { return s.checkJobs(keys) })
	}
	c.raftctl("compare")
	t.Logf("%d writes were acknowledged", len(keys))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type server struct {
	id, dir, web, address string
	process               *child.Child
}

func (s *server) call(path string, result any) error {
	client := http.Client{Timeout: 3 * time.Second}
	resp, err := client.Post("http://"+s.web+path, "", nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return errors.Join(err, fmt.Errorf("%s on %s: %s", path, s.id, body))
	}
	return json.Unmarshal(body, result)
}

func (s *server) schedule(key string, keep time.Duration) (count int64, err error) {
	err = s.call(fmt.Sprintf("/schedule/%s/%v", key, keep), &count)
	return count, err
}

// checkJobs checks that each key's write was applied once, and that every timer has fired once.
func (s *server) checkJobs(keys []string) error {
	var got state
	if err := s.call("/read", &got); err != nil {
		return err
	}
	for _, key := range keys {
		if j, _ := got.Jobs.Get(key); j.Scheduled != 1 {
			return fmt.Errorf("%s has applied %s %d times", s.id, key, j.Scheduled)
		}
	}
	for key, j := range got.Jobs.All() {
		if j.Fired != j.Scheduled {
			return fmt.Errorf("on %s, the %d timers of %s have fired %d times", s.id, j.Scheduled, key, j.Fired)
		}
	}
	return nil
}

type cluster struct {
	t         *testing.T
	programs  program.Upgrade
	servers   []*server
	join      []string
	shortKeys int
}

// found starts three servers of the last release.
func found(t *testing.T, p program.Upgrade) *cluster {
	c := &cluster{t: t, programs: p}
	for _, id := range []string{"n1", "n2", "n3"} {
		web, webErr := child.FreeAddr()
		address, err := child.FreeAddr()
		must(t, errors.Join(webErr, err))
		c.servers, c.join = append(c.servers, &server{id: id, dir: t.TempDir(), web: web, address: address}), append(c.join, address)
	}
	for _, s := range c.servers {
		c.start(s, p.Released)
	}
	return c
}

func (c *cluster) start(s *server, binary string) {
	cmd := exec.Command(binary, append([]string{s.id, s.dir, s.web, s.address}, c.join...)...)
	cmd.Stderr = c.t.Output()
	process, err := child.Start(cmd)
	must(c.t, err)
	s.process = process
	c.t.Cleanup(func() { process.Kill() })
}

// await repeats a call until it succeeds.
func (c *cluster) await(try func() error) {
	c.t.Helper()
	end := time.Now().Add(time.Minute)
	for err := try(); err != nil; err = try() {
		if time.Now().After(end) {
			c.t.Fatal(err)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// raftctl repeats a command until it exits with 0. States that differ get no second chance.
func (c *cluster) raftctl(args ...string) {
	c.t.Helper()
	c.await(func() error {
		out, err := exec.CommandContext(c.t.Context(), c.programs.Raftctl, append(args, c.join...)...).CombinedOutput()
		if args[0] == "compare" && bytes.Contains(out, []byte("Do not delete")) {
			c.t.Fatalf("the states differ: %s", out)
		}
		if err != nil {
			return fmt.Errorf("raftctl %v: %w: %s", args, err, out)
		}
		return nil
	})
}

// setShortKey makes a call with a new key that soon expires, and returns the key.
func (c *cluster) setShortKey(s *server) string {
	c.shortKeys++
	key := fmt.Sprint("short", c.shortKeys)
	c.await(func() error { _, err := s.schedule(key, delay); return err })
	return key
}

// awaitExpiry repeats the call of each key until it is applied again.
func (c *cluster) awaitExpiry(s *server, keys ...string) {
	for _, key := range keys {
		c.await(func() error {
			count, err := s.schedule(key, delay)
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
			for _, s := range c.servers {
				if _, err := s.schedule(key, time.Hour); err == nil {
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
