package raftgroups

import (
	"context"
	"sync/atomic"
	"testing"
	"time"
)

// A job costs an idle group no traffic, and moves when its host leaves.
func TestJobOfAnIdleGroup(t *testing.T) {
	for name, end := range map[string]func(c *cluster, leader, group string){
		"cut":      func(c *cluster, leader, _ string) { c.hosts[leader].stream.SetCut(true) },
		"killed":   func(c *cluster, leader, _ string) { c.kill(leader) },
		"closed":   func(c *cluster, leader, _ string) { c.hosts[leader].Close(c.Context()) },
		"shutdown": func(c *cluster, leader, group string) { c.hosts[leader].Node(group).Shutdown(c.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				group := c.found(1, abc...)[0]
				leader, _ := c.roles(group)
				sentIn := func(d time.Duration) int64 {
					before := c.sent.Load()
					time.Sleep(d)
					return c.sent.Load() - before
				}
				without := sentIn(time.Minute)
				var running, runs atomic.Int32
				for _, id := range abc {
					go c.hosts[id].Node(group).RunAsLeader(context.Background(), func(ctx context.Context, _ uint64) {
						runs.Add(1)
						running.Add(1)
						<-ctx.Done()
						running.Add(-1)
					})
				}
				if with := sentIn(time.Minute); with > without*11/10 {
					c.Errorf("%d bytes with jobs, %d without", with, without)
				}
				end(c, leader, group)
				time.Sleep(10 * silence)
				if running.Load() != 1 || runs.Load() != 2 {
					c.Errorf("%d jobs run, after %d runs", running.Load(), runs.Load())
				}
			})
		})
	}
}
