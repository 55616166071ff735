package raftstate

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

const goldenSnapshot = `["raftstate/1","bank",{"Calls":{"Sessions":{"R":{"Done":1,"Last":3,"Outcomes":{"1":{"Value":"{}"},` +
	`"2":{"Reason":{"Names":["no-payee"],"Text":"x: no such payee"},"Rejected":true}}}}},"Index":3,` +
	`"Keys":{"k":{"Hash":"l2Cs1n6MytMeKdj7KnL8eg==","Outcome":{"Value":"5"}}},"State":{"N":5},"Timers":{` +
	`"after:t":{"At":"2001-09-09T01:46:40Z","Body":"\"add\",{\"N\":1}","Delay":60000000000,"Set":2},` +
	`"once:k":{"At":"2001-09-09T01:46:40Z","Body":"\"\",\"k\"","Delay":1000000000,"Set":1}}}]`

// The bytes of entries, snapshots and digests never change.
func TestFormat(t *testing.T) {
	f := emptyFSM(bankMachine)
	for _, c := range []struct {
		command any
		env     envelope
		want    string
	}{
		{add{5}, envelope{From: "R", Key: "k", Keep: time.Second}, `["bank","add",{"N":5},{"From":"R","Keep":1000000000,"Key":"k"}]`},
		{plan{Name: "t", Delay: time.Minute, Add: add{1}}, envelope{From: "R", Seq: 1, Done: 1, At: 1},
			`["bank","plan",{"Add":{"N":1},"Delay":60000000000,"Name":"t"},{"At":1,"Done":1,"From":"R","Seq":1}]`},
		{fail{"x"}, envelope{From: "R", Seq: 2}, `["bank","fail",{"Text":"x"},{"From":"R","Seq":2}]`},
	} {
		same(t, string(bankMachine.entryOf(c.command, c.env)), c.want)
		f.applyNext([]byte(c.want))
	}
	same(t, f.snapshot(), goldenSnapshot)
	withoutReasons := regexp.MustCompile(`"Reason":{.*?},`).ReplaceAllString(goldenSnapshot, "")
	same(t, f.digest(), fmt.Sprintf("%x", sha256.Sum256([]byte(withoutReasons))))

	var entries []string
	for name, timer := range f.freeze().Timers.All() {
		entries = append(entries, string(bankMachine.encodeTimerEntry(name, &timer)))
	}
	same(t, entries, []string{`["bank","add",{"N":1},{"Set":2,"Timer":"after:t"}]`, `["bank","","k",{"Set":1,"Timer":"once:k"}]`})
}

func TestConformance(t *testing.T) {
	rafttest.CheckFSM(t, func() raft.FSM { return emptyFSM(bankMachine) }, func(rng *rand.Rand) []byte {
		i := rng.IntN(1000)
		commands := []any{add{int64(i)}, note{"x"}, fail{"y"}, plan{Name: fmt.Sprint(i % 7), Add: add{1}}}
		return bankMachine.entryOf(commands[i%len(commands)], envelope{From: "R", Seq: uint64(i)})
	})
}

type readClock struct{}

func (readClock) Apply(s *time.Time, tx *Tx) (bool, error) { *s = tx.Time; return true, nil }

// One entry from a leader whose clock was ahead does not freeze the time of later commands.
func TestTimeCanGoBack(t *testing.T) {
	f := emptyFSM(New[time.Time]("clock", Commands{"read": readClock{}}))
	for i, year := range []int{2100, 2020} {
		at := time.Date(year, time.May, 1, 0, 0, 0, 0, time.FixedZone("east", 3600))
		f.Apply(&raft.Log{Index: uint64(i + 1), AppendedAt: at, Data: f.machine.entryOf(readClock{}, envelope{Seq: uint64(i)})})
		same(t, f.published.Load().State, at.UTC())
	}
}

// A restore replaces the whole state, also where the snapshot omits a zero field.
func TestRestoreLeavesNothing(t *testing.T) {
	f := emptyFSM(bankMachine)
	empty := f.snapshot()
	must(t, f.restore(goldenSnapshot))
	must(t, f.restore(empty))
	same(t, f.snapshot(), empty)
	same(t, f.schedule.queues, [queueCount]timerHeap{})
}

func TestRejectedCommandChangesNothing(t *testing.T) {
	f := emptyFSM(bankMachine)
	f.call(note{"kept"})
	f.call(fail{"x"})
	same(t, f.published.Load().State, bank{Notes: []string{"kept"}})
	same(t, f.freeze().Timers.Len(), 0)
}

// The tables change in place, but not under a snapshot, whether that is written meanwhile or later.
func TestSnapshotKeepsItsTables(t *testing.T) {
	f, rng := emptyFSM(bankMachine), rand.New(rand.NewPCG(7, 8))
	var running sync.WaitGroup
	var checks []func()
	for seq := range uint64(3000) {
		name := fmt.Sprint(rng.IntN(500))
		env := envelope{From: fmt.Sprint(rng.IntN(3)), Seq: seq, Done: seq / 400 * 380, At: seq, Key: fmt.Sprint(rng.Int()), Keep: time.Hour}
		f.applyNext(bankMachine.entryOf([]any{plan{Name: name, Add: add{1}}, cancel{name}}[rng.IntN(2)], env))
		if seq%200 != 0 {
			continue
		}
		snapshot, _ := f.Snapshot()
		written := func() string {
			var b strings.Builder
			_ = snapshot.(raft.SnapshotFunc)(&b) // A Builder cannot fail.
			return b.String()
		}
		want := written()
		check := func() {
			if written() != want {
				t.Errorf("the snapshot after call %d has changed", seq)
			}
		}
		running.Go(check)
		checks = append(checks, check)
	}
	running.Wait()
	for _, check := range checks {
		check()
	}
}

type leak struct{}

// leaked is a slice of the state that the command leak has kept.
var leaked []string

func (leak) Apply(s *bank, _ *Tx) (bool, error) { leaked = s.Notes; return true, nil }

func TestCommandCannotKeepTheState(t *testing.T) {
	f := emptyFSM(New[bank]("bank", Commands{"note": note{}, "leak": leak{}}))
	f.call(note{"kept"})
	f.call(leak{})
	clear(leaked)
	same(t, f.published.Load().State.Notes, []string{"kept"})
}

func TestRejectionMatchesByName(t *testing.T) {
	reworded, lookalike := NewRejection("no-payee", "the payee is unknown"), NewRejection("other", errNoPayee.Error())
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		for i := range 3 {
			_, err := CallOnce(c.context(), c.at(i), "k", time.Hour, fail{"pay"})
			matches(t, err, []error{errNoPayee, reworded, ErrRejected, raft.ErrNoEffect}, lookalike, errors.New(errNoPayee.Error()), ErrKeyReused)
			same(t, err.Error(), "pay: no such payee")
		}
	})
	joined := errors.Join(lookalike, fmt.Errorf("%w", reworded), errNoPayee, errors.New("plain"))
	same(t, newRejectedOutcome(joined).Reason.Names, []string{"no-payee", "other"})
	matches(t, ErrRejected, []error{raft.ErrNoEffect}, errNoPayee)
}

func TestDigestOmitsReasons(t *testing.T) {
	old, reworded := emptyFSM(bankMachine), emptyFSM(bankMachine)
	old.call(fail{"old"})
	reworded.call(fail{"new"})
	same(t, old.digest(), reworded.digest())
}

func TestDigestEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, sum := emptyFSM(bankMachine).Digest()
	_, err := sum(ctx)
	same(t, err, context.Canceled)
}

func TestPanicInDryRun(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		leader := c.leader(0)
		_, err := Call(c.context(), c.at(leader+1), divide{})
		matches(t, err, []error{raft.ErrNoEffect}, ErrRejected)
		mentions(t, &c.log, "panicked in its trial", "divide by zero", "fixtures_test.go")
		same(t, c.at(leader).fsm.published.Load().Index, uint64(0))

		// A panic on a follower's outdated state does not fail the call.
		mustCall(c, leader+1, add{0})
		c.network.Cut(c.address(leader), c.address(leader+1))
		mustCall(c, leader, add{5})
		time.AfterFunc(100*time.Millisecond, c.network.Heal)
		same(t, mustCall(c, leader+1, divide{}), int64(20))
	})
}

// A panic that the dry run has missed halts the servers, and a mended binary applies the command.
func TestPanicHalts(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		isFlawed.Store(true)
		defer isFlawed.Store(false)
		_, err := Call(c.context(), c.at(0), flawed{})
		matches(t, err, []error{raft.ErrRaftShutdown}, ErrRejected, raft.ErrNoEffect)
		if t.Failed() {
			return
		}
		<-c.at(0).Node.Done()
		mentions(t, c.at(0).Node.Err(), "halted", `"flawed" has panicked: a bug`)
		mentions(t, &c.log, "a committed command has panicked", "fixtures_test.go")

		isFlawed.Store(false)
		c.restart(0)
		same(t, c.read(0).N, int64(1))
	})
}

type (
	// nextBank has renamed a field of bank, dropped two, and added one.
	nextBank struct {
		Extra   int64
		Balance int64 `raftstate:"N"`
	}
	nextAdd  struct{ N, Fee int64 }
	addExtra struct{}
)

func (c nextAdd) Apply(s *nextBank, _ *Tx) (int64, error) { s.Balance += c.N; return s.Balance, nil }
func (addExtra) Apply(s *nextBank, _ *Tx) (bool, error)   { return true, nil }

func TestOldAndNewBinary(t *testing.T) {
	old, next := emptyFSM(bankMachine), emptyFSM(New[nextBank]("bank", Commands{"add": nextAdd{}}, Commands{"extra": addExtra{}}))
	old.call(add{5})
	next.call(nextAdd{N: 5})
	same(t, next.snapshot(), old.snapshot())
	same(t, next.digest(), old.digest())

	before := old.snapshot()
	mentions(t, haltOf(old.applyNext(next.machine.entryOf(nextAdd{Fee: 1}, envelope{}))), `no field "Fee"`)
	mentions(t, haltOf(old.applyNext(next.machine.entryOf(addExtra{}, envelope{}))), `no command "extra"`)
	next.call(addExtra{})
	mentions(t, old.restore(next.snapshot()), "needs version 1")
	same(t, old.snapshot(), before)

	old.call(plan{Note: note{"x"}})
	mentions(t, next.restore(old.snapshot()), `no command "note"`)
	old.call(note{"x"})
	mentions(t, next.restore(old.snapshot()), `no field "Notes"`)
}

func TestNewCommandWaitsForAllServers(t *testing.T) {
	runCluster(t, New[bank]("bank", Commands{"add": add{}}), 3, func(t *testing.T, c *cluster[bank]) {
		c.machine = New[bank]("bank", Commands{"add": add{}}, Commands{"note": note{}}).BeginWith(nil)
		for i := range 2 {
			c.restart(i)
			_, err := Call(c.context(), c.at(0), note{"early"})
			matches(t, err, []error{raft.ErrOldVersion, raft.ErrNoEffect})
			mustCall(c, 0, add{1})
		}
		c.restart(2)
		c.read(2)
		mustCall(c, 0, note{"in time"})
		same(t, c.read(2), bank{N: 2, Notes: []string{"in time"}})
	})
}
