package raftgroups

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestVersionIsRefusedPromptlyUntilAHostReturns(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.config.Tune = func(_ string, conf *raft.Config) { conf.Version = 1 }
		groups := c.found(3, abc...)
		c.kill("c")
		c.awaitSuccessors("a", "c", electionLimit, groups...)
		require := func(want error, within time.Duration) {
			var calls sync.WaitGroup
			for i := range 600 {
				calls.Go(func() {
					began := time.Now()
					err := c.hosts[abc[i%2]].Node(groups[i%3]).RequireVersion(c.Context(), 1)
					if took := time.Since(began); (!errors.Is(err, want) || took > within) && !c.Failed() {
						c.Errorf("got %v after %v, want %v within %v", err, took, want, within)
					}
				})
			}
			calls.Wait()
		}
		require(raft.ErrOldVersion, silence+300*time.Millisecond)
		require(raft.ErrOldVersion, 300*time.Millisecond)
		c.start("c")
		require(nil, time.Second)
	})
}
