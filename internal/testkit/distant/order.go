package distant

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// Queue passes n commands of the given size to Apply, a few microseconds apart, and waits for none.
// The leader appends the first, and leaves the others queued while it gathers a batch.
func Queue(leader *raft.Raft, n, size int) (futures []raft.ApplyFuture) {
	for range n {
		futures = append(futures, leader.Apply(make([]byte, size), 0))
		time.Sleep(5 * time.Microsecond)
	}
	return futures
}

// CheckOrder checks that a call does not overtake the commands that were queued before it.
func CheckOrder(t *testing.T, start Start) {
	place := Place{RoundTrip: ms, Flush: 5 * ms}
	for name, call := range map[string]func(*raft.Raft) raft.Future{
		"transfer": (*raft.Raft).LeadershipTransfer,
		"yield":    (*raft.Raft).YieldLeadership,
		"removal":  func(r *raft.Raft) raft.Future { return r.RemoveServer(r.Status().ID, 0, 0) },
		"demotion": func(r *raft.Raft) raft.Future { return r.DemoteVoter(r.Status().ID, 0, 0) },
	} {
		t.Run(name, func(t *testing.T) {
			place.Run(t, func(t *testing.T, network *simnet.Network) {
				leader, _ := start(t, network, place.Flush)
				futures := Queue(leader, 20, 8)
				if err := call(leader).Error(); err != nil {
					t.Fatal(err)
				}
				for i, f := range futures {
					if err := f.Error(); err != nil {
						t.Fatalf("command %d: %v", i, err)
					}
				}
			})
		})
	}
	t.Run("restore", func(t *testing.T) {
		place.Run(t, func(t *testing.T, network *simnet.Network) {
			leader, _ := start(t, network, place.Flush)
			checkRestoreOrder(t, leader)
		})
	})
}

func checkRestoreOrder(t *testing.T, leader *raft.Raft) {
	var backup bytes.Buffer
	if err := leader.Backup(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	const commands = 400
	lastOfOldState := leader.LastIndex() + commands
	futures := Queue(leader, commands, 64<<10)
	if err := leader.RestoreBackup(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	for i, f := range futures {
		if err := f.Error(); err != nil && err != raft.ErrAbortedByRestore {
			t.Fatalf("command %d: %v", i, err)
		}
		if f.Index() > lastOfOldState {
			t.Fatalf("command %d was applied to the restored state", i)
		}
	}
}

// CheckReadsAtRemoval checks that each read on a follower succeeds or fails with ErrRemoved, if the
// follower is removed under load.
func CheckReadsAtRemoval(t *testing.T, start Start) {
	read := func(r *raft.Raft) error {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if _, err := r.ReadIndex(ctx); !errors.Is(err, raft.ErrRemoved) {
			return err
		}
		return nil
	}
	Regions.Run(t, func(t *testing.T, network *simnet.Network) {
		leader, follower := start(t, network, Regions.Flush)
		var clients sync.WaitGroup
		defer clients.Wait()
		clients.Go(func() { Arrive(t, leader, Write, 1000, 500) })
		clients.Go(func() { Arrive(t, follower, read, 1000, 500) })
		time.Sleep(300 * ms)
		if err := leader.RemoveServer(follower.Status().ID, 0, 0).Error(); err != nil {
			t.Error(err)
		}
	})
}

// CheckSilentLeader checks that a follower's comparison soon moves on to the next leader, if the
// first goes silent while it has the request.
func CheckSilentLeader(t *testing.T, start Start) {
	Regions.Run(t, func(t *testing.T, network *simnet.Network) {
		leader, follower := start(t, network, Regions.Flush)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		noop := leader.LastIndex() + 1
		go func() {
			_ = leader.WaitApplied(ctx, noop) // a timeout fails the comparison too
			for _, other := range Founders {
				network.Cut(string(leader.Status().ID), other)
			}
		}()
		result, err := follower.CompareStates(ctx)
		if err != nil || result.Index <= noop {
			t.Errorf("the first leader compared at %d, and the call returns %+v, %v", noop, result, err)
		}
	})
}
