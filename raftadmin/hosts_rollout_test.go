package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// rowCounter is a comparable state machine with one row for each command.
type rowCounter struct {
	rows        int
	losesRows   bool // Restore loses half of the rows
	restoreTime time.Duration
}

func (c *rowCounter) Apply(*raft.Log) any { c.rows++; return nil }

func (c *rowCounter) Snapshot() (raft.FSMSnapshot, error) { return rowCount(c.rows), nil }

func (c *rowCounter) Restore(r io.ReadCloser) error {
	time.Sleep(c.restoreTime)
	_, err := fmt.Fscan(r, &c.rows)
	if c.losesRows {
		c.rows /= 2
	}
	return err
}

func (c *rowCounter) Digest() (string, func(context.Context) ([]byte, error)) {
	sum := fmt.Append(nil, c.rows)
	return "rows", func(context.Context) ([]byte, error) { return sum, nil }
}

type rowCount int

func (n rowCount) Persist(sink raft.SnapshotSink) error {
	_, err := fmt.Fprint(sink, int(n))
	return errors.Join(err, sink.Close())
}

func (rowCount) Release() {}

// foundWithRows founds a group that has some rows, and a snapshot on each host.
func (f *virtualFleet) foundWithRows(group, ids string) {
	for _, id := range spell("%c", ids) {
		_, err := f.machine(id).Open(group, new(rowCounter), spell("%c:7000", ids)...)
		must(f.T, err)
	}
	f.write(ids[:1], group)
	time.Sleep(time.Minute)
	f.write(ids[:1], group)
	time.Sleep(10 * time.Second)
	for _, id := range spell("%c", ids) {
		must(f.T, f.machine(id).Node(group).Snapshot().Error())
	}
}

// upgrade restarts a host, and opens its groups one by one with copies of fsm.
func (f *virtualFleet) upgrade(id string, fsm rowCounter) {
	f.stop(id)
	f.boot(id)
	for _, group := range f.machine(id).Groups() {
		own := fsm
		_, err := f.machine(id).Open(group, &own)
		must(f.T, err)
	}
}

func TestFaultyRestoreDamagesOneHostOfASparseFleet(t *testing.T) {
	need.Slow(t)
	onBothRoutes(t, func(f *virtualFleet) {
		f.foundWithRows("east", "ace")
		f.foundWithRows("west", "bce")
		var damaged []string
		for _, id := range spell("%c", "abce") {
			if f.report("abce").checkMayRestart(raft.ServerID(id)) != nil {
				break
			}
			f.upgrade(id, rowCounter{losesRows: true})
			time.Sleep(time.Minute)
			if len(f.machine(id).Status().Diverged) > 0 {
				damaged = append(damaged, id)
			}
		}
		if len(damaged) != 1 {
			f.Errorf("the loop has damaged %v, want one host", damaged)
		}
	})
}

func TestFleetAwaitsAHostThatStillOpensItsGroups(t *testing.T) {
	need.Slow(t)
	onFleet(t, func(f *virtualFleet) {
		f.start("abcde")
		f.foundWithRows("g", "abcde")
		time.Sleep(4 * time.Minute)
		start, opened := time.Now(), make(chan struct{})
		go func() {
			defer close(opened)
			f.upgrade("a", rowCounter{losesRows: true, restoreTime: 7 * time.Minute})
		}()
		for pause := 100 * time.Millisecond; time.Since(start) < 6*time.Minute; pause = min(2*pause, 20*time.Second) {
			time.Sleep(pause)
			if r := f.report("bcdea"); r.checkMayRestart("b") == nil {
				f.Errorf("after %v, b may restart while a loads its snapshot; a: %q; advice: %q", time.Since(start), r.host("a").State, r.Advice)
				break
			}
		}
		<-opened
	})
}

func TestMembershipsAfterAnInterruptedRefill(t *testing.T) {
	onFleet(t, func(f *virtualFleet) {
		f.start("abcde")
		f.found("east", "abc")
		f.found("west", "cde")
		f.stop("c")
		f.machines.Delete("c")
		time.Sleep(10 * time.Second)
		f.start("c")
		_, err := f.machine("c").Join("east", new(rafttest.MockFSM), "a:7000", "b:7000")
		must(f.T, errors.Join(err, f.machine("c").WaitJoined(f.Context(), "east")))
		f.stop("c")
		time.Sleep(10 * time.Second)
		f.start("c")
		if found, err := f.machine("c").Memberships(f.Context(), "a:7000"); err == nil && found["west"] == nil {
			f.Errorf("Memberships returns %v without an error, although west has a leader and lists c", found)
		}
	})
}

func TestMembershipsAfterALongAbsence(t *testing.T) {
	onFleet(t, func(f *virtualFleet) {
		f.start("abcd")
		f.found("g", "abc")
		for _, away := range []time.Duration{0, time.Second, 61 * time.Second, 10 * time.Minute} {
			f.stop("c")
			f.machines.Delete("c")
			time.Sleep(away)
			f.start("c")
			if found, err := f.machine("c").Memberships(f.Context(), "d:7000"); err == nil && len(found) == 0 {
				f.Errorf("after %v, Memberships is empty without an error", away)
			}
		}
	})
}

func TestBackupCountsNamedAndUnnamedSilentHosts(t *testing.T) {
	onFleet(t, func(f *virtualFleet) {
		f.byURL = false
		f.start("abcde")
		f.found("east", "abc")
		f.found("west", "cde")
		f.stop("cde")
		time.Sleep(time.Minute)
		expectRefusal(f.T, f.backUp("ade", "a"), "was left out")
	})
}

func TestBackupBesideANamesakeWithoutALeader(t *testing.T) {
	onBothRoutes(t, func(f *virtualFleet) {
		f.found("g", "abc")
		f.found("g", "def")
		f.found("bridge", "bcd")
		f.stop("ef")
		time.Sleep(time.Minute)
		expectRefusal(f.T, f.backUp("abcd", ""))
	})
}

// slowApplier takes a second for each command.
type slowApplier struct{ rowCounter }

func (s *slowApplier) Apply(l *raft.Log) any { time.Sleep(time.Second); return s.rowCounter.Apply(l) }

func TestHostThatCatchesUpIsNotReady(t *testing.T) {
	onFleet(t, func(f *virtualFleet) {
		f.start("abc")
		f.foundWithRows("g", "abc")
		f.stop("c")
		time.Sleep(20 * time.Second)
		for range 200 {
			f.write("a", "g")
		}
		f.boot("c")
		node, err := f.machine("c").Open("g", new(slowApplier))
		must(f.T, err)
		for i := range 150 {
			time.Sleep(time.Second)
			if checkHostReady(f.machine("c").Host) == nil {
				f.Fatalf("after %d s, c is ready at entry %d of %d", i+1, node.Status().AppliedIndex, node.Status().CommitIndex)
			}
		}
	})
}

func TestGateNamesNoCircleOfRestarts(t *testing.T) {
	onFleet(t, func(f *virtualFleet) {
		f.start("abc")
		for _, id := range spell("%c", "ab") {
			f.found("g"+id, "abc")
			must(f.T, f.machine(id).Node("g"+id).Shutdown(f.Context()))
			_, err := f.machine(id).Open("g"+id, struct{ raft.FSM }{new(everHaltingFSM)})
			must(f.T, err)
		}
		time.Sleep(time.Minute)
		r := f.report("abc")
		a, b := fmt.Sprint(r.checkMayRestart("a")), fmt.Sprint(r.checkMayRestart("b"))
		if step := []string{"restart there first"}; hasAll(a, step) && hasAll(b, step) {
			f.Errorf("each host is to restart before the other:\n%s\n%s", a, b)
		}
	})
}

// strictCounter halts if it has lost one of the two rows of foundWithRows.
type strictCounter struct{ rowCounter }

func (s *strictCounter) Apply(l *raft.Log) any {
	if s.rows < 2 {
		return raft.Halt(errors.New("a row is missing"))
	}
	return s.rowCounter.Apply(l)
}

func TestGateStaysShutAfterAFaultyRestoreHasHaltedAReplica(t *testing.T) {
	need.Slow(t)
	onFleet(t, func(f *virtualFleet) {
		f.start("abcde")
		f.foundWithRows("g", "abcde")
		f.write("a", "g")
		f.stop("a")
		f.boot("a")
		_, err := f.machine("a").Open("g", &strictCounter{rowCounter{losesRows: true}})
		must(f.T, err)
		time.Sleep(maxRestartTime + time.Minute)
		if r := f.report("abcde"); r.checkMayRestart("b") == nil {
			f.Errorf("b may restart, although a reports %v", r.host("a").Failed)
		}
	})
}
