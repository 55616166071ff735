package raftgroups

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// nilRecorder notes for each command whether its Data and its Extensions are nil.
type nilRecorder struct {
	counter
	mu    sync.Mutex
	notes []string
}

func (r *nilRecorder) Apply(l *raft.Log) any {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.notes = append(r.notes, fmt.Sprint(l.Data == nil, l.Extensions == nil))
	return nil
}

func TestEmptyCommandsAreTheSameEverywhereAndAfterARestart(t *testing.T) {
	virtual(t, func(c *cluster) {
		var fsms []*nilRecorder
		open := func(id string) {
			fsms = append(fsms, new(nilRecorder))
			_, err := c.hosts[id].Open("g", fsms[len(fsms)-1], abc...)
			must(c, err)
		}
		c.start(abc...)
		for _, id := range abc {
			open(id)
		}
		c.write("a", time.Minute, "g")
		leader, followers := c.roles("g")
		for _, l := range []raft.Log{{Data: []byte{}}, {Extensions: []byte{}}, {Data: []byte{}, Extensions: []byte{}}} {
			must(c, c.hosts[leader].Node("g").ApplyLog(l, 0).Error())
		}
		for _, id := range []string{leader, followers[0]} {
			_, _, err := c.hosts[id].Node("g").Propose(c.Context(), []byte{})
			must(c, err)
		}
		time.Sleep(time.Minute)
		c.kill(followers[0])
		c.boot(followers[0], c.hosts[followers[0]].drive.Restart())
		open(followers[0])
		time.Sleep(time.Minute)
		want := []string{"true true", "false true", "true false", "false false", "true true", "true true"}
		for i, fsm := range fsms {
			fsm.mu.Lock()
			if !slices.Equal(fsm.notes, want) {
				c.Errorf("FSM %d has got %q, want %q", i, fsm.notes, want)
			}
			fsm.mu.Unlock()
		}
	})
}
