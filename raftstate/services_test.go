package raftstate_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftstate/statetest"
)

func TestLedger(t *testing.T) {
	need.Slow(t)
	statetest.Check(t, ledger, t.TempDir(), func(rng *rand.Rand, l Ledger) any {
		var total int64
		for _, account := range l.Accounts.All() {
			total += account.Balance
		}
		if want := 100 * int64(l.Accounts.Len()); total != want {
			t.Errorf("the accounts hold %d, want %d", total, want)
		}
		transfer := Transfer{fmt.Sprint(rng.IntN(5)), fmt.Sprint(rng.IntN(5)), rng.Int64N(150) - 10}
		return []any{Open{transfer.From, 100}, transfer, StandingOrder{transfer.From, time.Hour, transfer}}[rng.IntN(3)]
	})
}

func TestQueue(t *testing.T) {
	statetest.Check(t, queue, t.TempDir(), func(rng *rand.Rand, q Queue) any {
		var running Job
		for _, running = range q.Running.All() {
			if _, isReady := q.Ready.Get(running.ID); isReady {
				t.Errorf("the job %+v is both ready and running", running)
			}
		}
		return []any{Push{"task"}, Take{time.Second}, Finish{running.ID, running.Attempt, rng.IntN(4) == 0}}[rng.IntN(3)]
	})
}
