package raftgroups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// slowRestorer is a counter whose Restore waits until release is closed.
type slowRestorer struct {
	counter
	release chan struct{}
}

func (s *slowRestorer) Restore(r io.ReadCloser) error {
	<-s.release
	return s.counter.Restore(r)
}

func TestCloseEndsWithItsContextWhileOpenRestores(t *testing.T) {
	virtual(t, func(c *cluster) {
		groups := c.found(2, abc...)
		h, restoring, led := c.hosts["a"], groups[0], groups[1]
		c.lead("a", led)
		must(c, h.Node(restoring).Snapshot().Error())
		c.stop(restoring, "a")
		fsm, opened := &slowRestorer{release: make(chan struct{})}, make(chan error, 1)
		go func() { _, err := h.Open(restoring, fsm); opened <- err }()
		synctest.Wait()
		time.AfterFunc(time.Minute, func() { close(fsm.release) })

		ctx, cancel := context.WithTimeout(c.Context(), time.Second)
		defer cancel()
		if err := h.Close(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Close returns %v", err)
		}
		if leader := c.leader("b", led); leader == "a" || leader == "" {
			t.Errorf("the leader of the other group is %q", leader)
		}
		select {
		case <-h.Done():
			t.Error("the host has released its files while Open uses them")
		default:
		}
		if err := <-opened; !errors.Is(err, ErrClosed) {
			t.Errorf("Open returns %v", err)
		}
		must(c, h.Close(c.Context()))
	})
}

func TestCloseAnswersAForwardedWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := simnet.New()
		c := distantCluster(t, network, 0)
		group := c.found(1, abc...)[0]
		c.lead("a", group)
		network.SetRate("b", "a", 1<<20)
		written := make(chan error, 1)
		go func() {
			_, _, err := c.hosts["b"].Node(group).Propose(t.Context(), make([]byte, 500<<10))
			written <- err
		}()
		time.Sleep(100 * time.Millisecond) // the command is on its way
		must(t, c.hosts["a"].Node(group).LeadershipTransferToServer("c", "c").Error())
		must(t, c.hosts["a"].Close(t.Context()))
		must(t, <-written)
	})
}

// slowApplier is a counter whose commands take longer than Close waits for their results.
type slowApplier struct{ counter }

func (s *slowApplier) Apply(l *raft.Log) any {
	if len(l.Data) > 0 {
		time.Sleep(2500 * time.Millisecond)
	}
	return s.counter.Apply(l)
}

// Groups that wait for their callers' results do not hold up the transfers of the others.
func TestBusyHostHandsOverAllItsGroups(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.config.Silence = time.Second
		c.start(abc...)
		var groups []string
		for i := range 3 * maxShutdowns {
			groups = append(groups, fmt.Sprint("g", i))
			for _, id := range abc {
				_, err := c.hosts[id].Open(groups[i], new(slowApplier), abc...)
				must(c, err)
			}
		}
		c.write("a", time.Minute, groups...)
		time.Sleep(time.Minute)
		var calls sync.WaitGroup
		defer calls.Wait()
		for _, group := range groups {
			node := c.hosts["a"].Node(group)
			calls.Go(func() { _, _, _ = node.Propose(c.Context(), []byte("slow")) })
		}
		time.Sleep(100 * time.Millisecond) // the commands are committed
		var elected atomic.Int64
		time.AfterFunc(c.config.Silence/2, func() {
			for _, group := range groups {
				if leader := c.leader("b", group); leader == "b" || leader == "c" {
					elected.Add(1)
				}
			}
		})
		_ = c.hosts["a"].Close(c.Context()) // an FSM may outlast it
		if n := elected.Load(); n != int64(len(groups)) {
			t.Errorf("%d of %d groups had a leader on another host in time", n, len(groups))
		}
	})
}
