//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

const suites = "../.."

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await repeats a call until it succeeds, and returns its last error if the time is over before.
func await(within time.Duration, try func() error) error {
	for end := time.Now().Add(within); ; time.Sleep(200 * time.Millisecond) {
		if err := try(); err == nil || time.Now().After(end) {
			return err
		}
	}
}

type server struct {
	id, dir, web, address string
	process               *exec.Cmd
}

// call makes a request, and returns the server's number of rows.
func (s *server) call(path string) (int, error) {
	client := http.Client{Timeout: 3 * time.Second}
	resp, err := client.Post("http://"+s.web+path, "", nil)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return 0, errors.Join(err, fmt.Errorf("%s on %s: %s", path, s.id, body))
	}
	return strconv.Atoi(string(body))
}

type cluster struct {
	programs program.Upgrade
	t        *testing.T
	servers  []*server
	join     []string
}

// found starts three servers of the last release, each with a snapshot. The third one leads.
func found(t *testing.T, p program.Upgrade) *cluster {
	c := &cluster{programs: p, t: t}
	for _, id := range []string{"n1", "n2", "n3"} {
		web, webErr := child.FreeAddr()
		address, err := child.FreeAddr()
		must(t, errors.Join(webErr, err))
		c.servers, c.join = append(c.servers, &server{id: id, dir: t.TempDir(), web: web, address: address}), append(c.join, address)
	}
	for _, s := range c.servers {
		c.start(s, c.programs.Released)
	}
	for _, path := range []string{"/write", "/snapshot"} {
		for _, s := range c.servers {
			must(t, await(time.Minute, func() error { _, err := s.call(path); return err }))
		}
	}
	must(t, c.until(time.Minute, "transfer", "n3"))
	return c
}

func (c *cluster) start(s *server, binary string, env ...string) {
	cmd := exec.CommandContext(c.t.Context(), binary, append([]string{s.id, s.dir, s.web, s.address}, c.join...)...)
	cmd.Env, cmd.Stderr, s.process = append(os.Environ(), env...), c.t.Output(), cmd
	must(c.t, cmd.Start())
	c.t.Cleanup(func() { _ = cmd.Wait() }) // the end of the context has killed the process
}

// until repeats a command of raftctl until it exits with 0.
func (c *cluster) until(within time.Duration, args ...string) error {
	return await(within, func() error {
		if out, err := exec.CommandContext(c.t.Context(), c.programs.Raftctl, append(args, c.join...)...).CombinedOutput(); err != nil {
			return fmt.Errorf("raftctl %v: %w: %s", args, err, out)
		}
		return nil
	})
}

// upgrade is one round of the manual's loop.
func (c *cluster) upgrade(s *server, within time.Duration, env ...string) error {
	if err := c.until(within, "status", "-restart", s.id); err != nil {
		return err
	}
	must(c.t, s.process.Process.Signal(syscall.SIGTERM))
	must(c.t, s.process.Wait())
	c.start(s, c.programs.Current, env...)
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
			if _, err := c.servers[i%len(c.servers)].call("/write"); err == nil {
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

func (c *cluster) expectRows(least int, servers []*server) {
	for _, s := range servers {
		if n, err := s.call("/read"); err != nil || n < least {
			c.t.Errorf("%s has %d rows (%v), want at least %d", s.id, n, err, least)
		}
	}
}

// The loop of docs/operations.md upgrades processes from the last release while writes go on. It
// stops after one server if the new binary loses rows.
func TestUpgradeLoop(t *testing.T) {
	if testing.Short() {
		t.Skip("starts processes")
	}
	if err := program.CheckRelease(t.Context(), suites, program.LastRelease); err != nil {
		need.Missing(t, need.History, err)
	}
	p, err := program.BuildUpgrade(t.Context(), suites, t.TempDir())
	must(t, err)
	t.Run("healthy", func(t *testing.T) {
		c := found(t, p)
		stop := c.keepWriting()
		for _, s := range c.servers {
			must(t, c.upgrade(s, 2*time.Minute))
		}
		must(t, c.until(2*time.Minute, "status", "-restart", "n1"))
		must(t, c.until(time.Minute, "compare"))
		must(t, c.until(time.Minute, "status"))
		c.expectRows(len(c.servers)+stop(), c.servers)
	})
	t.Run("faulty", func(t *testing.T) {
		c := found(t, p)
		stop := c.keepWriting()
		must(t, c.upgrade(c.servers[0], 2*time.Minute, "LOSE_ROWS=1"))
		if c.upgrade(c.servers[1], 15*time.Second, "LOSE_ROWS=1") == nil {
			t.Fatal("the loop has gone on to a second server")
		}
		c.expectRows(len(c.servers)+stop(), c.servers[1:])
	})
}
