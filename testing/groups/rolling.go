//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// This file restarts one host after the other, as an operator does for an upgrade.

// raftctlVariable names the environment variable that makes this program run as raftctl.
const raftctlVariable = "RAFT_GROUPS_RAFTCTL"

const (
	// balanceSilences is how long the leaders may take to spread over the hosts again, in multiples
	// of the option Silence. By default that is a minute.
	balanceSilences = 20

	// If a run has at least evenGroups groups, the fraction of groups that each host leads must be
	// between minShare and maxShare, and raftctl status must finish within statusLimit. Smaller
	// runs are not checked, because leaders are assigned to hosts by a hash, which is less even for
	// a small number of groups.
	evenGroups         = 1000
	minShare, maxShare = 0.28, 0.39
	statusLimit        = 3 * time.Second
)

// rolling restarts the hosts one by one under load. It fails if a write fails during the restarts,
// if the leaders are not spread over the hosts afterwards, or if raftctl is slow.
func (c *cluster) rolling() error {
	// Clients read-lock a host during a call, so that a restart waits for the call.
	var serving [len(c.processes)]sync.RWMutex
	var writes atomic.Int64
	var clients sync.WaitGroup
	ctx, stop := context.WithCancel(context.Background())
	failures := make([]error, 30) // one for each client
	for client := range failures {
		clients.Go(func() {
			for pace := time.Tick(100 * time.Millisecond); ctx.Err() == nil && failures[client] == nil; <-pace {
				if i := rand.IntN(len(serving)); serving[i].TryRLock() {
					failures[client] = c.operate(&c.processes[i], Operation{Group: rand.IntN(c.Groups), Writes: true, Timeout: stuckAfter})
					serving[i].RUnlock()
					writes.Add(1)
				}
			}
		})
	}
	var err error
	for i := 0; i < len(serving) && err == nil; i++ {
		err = c.restart(&c.processes[i], &serving[i])
	}
	if err == nil {
		time.Sleep(balanceSilences * c.Silence)
		err = c.checkSpread()
	}
	stop()
	clients.Wait()
	if err = errors.Join(append(failures, err)...); err == nil {
		fmt.Fprintf(c.out, "rolling: all %d writes have succeeded\n", writes.Load())
	}
	return err
}

// restart waits until raftctl status -restart allows the restart of a host, and then closes and
// starts the host.
func (c *cluster) restart(p *process, serving sync.Locker) error {
	if _, err := c.awaitRaftctl("status", "-restart", p.config.ID); err != nil {
		return err
	}
	serving.Lock()
	defer serving.Unlock()
	return errors.Join(p.call("Close", true, nil), p.Kill(), c.heal())
}

// awaitRaftctl repeats a raftctl command against all hosts until the command exits with 0. It
// returns the duration of the successful attempt.
func (c *cluster) awaitRaftctl(args ...string) (time.Duration, error) {
	self, err := os.Executable()
	if err != nil {
		return 0, err
	}
	for deadline := time.Now().Add(stuckAfter); ; time.Sleep(c.Silence / 3) {
		cmd, began := exec.Command(self, append(args, c.processes[0].config.Hosts...)...), time.Now()
		cmd.Env = append(os.Environ(), raftctlVariable+"=1")
		output, err := cmd.CombinedOutput()
		if err == nil {
			return time.Since(began), nil
		}
		if time.Now().After(deadline) {
			return 0, fmt.Errorf("raftctl %v: %w\n%s", args, err, output)
		}
	}
}

func (c *cluster) checkSpread() error {
	leaders, err := c.processes[0].leaders()
	took, statusErr := c.awaitRaftctl("status")
	if err := errors.Join(err, statusErr); err != nil {
		return err
	}
	leads := map[raft.ServerID]int{}
	for _, leader := range leaders {
		leads[leader.ID]++
	}
	fmt.Fprintf(c.out, "rolling: %v after the last restart the number of groups that each host leads is %v; raftctl status takes %v\n", balanceSilences*c.Silence, leads, took.Round(time.Millisecond))
	if c.Groups < evenGroups {
		return nil
	}
	for i := range c.processes {
		id := c.processes[i].config.ID
		if share := float64(leads[raft.ServerID(id)]) / float64(c.Groups); share < minShare || share > maxShare {
			return fmt.Errorf("%s leads %.0f %% of the groups, want %.0f to %.0f %%", id, 100*share, 100*minShare, 100*maxShare)
		}
	}
	if took > statusLimit {
		return fmt.Errorf("raftctl status takes longer than %v", statusLimit)
	}
	return nil
}

// Close closes the host, which transfers its leaderships.
func (c *Child) Close(_ bool, _ *bool) error { return c.host.Close(context.Background()) }
