//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
)

func (c *cluster) idle() error {
	time.Sleep(2 * c.Silence) // wait until the idle leaders have stopped replicating
	var reports [len(c.processes)]string
	err := forEach(len(reports), func(i int) error { return c.processes[i].call("Idle", true, &reports[i]) })
	for _, report := range reports {
		fmt.Fprintln(c.out, "idle:", report)
	}
	return err
}

func (c *cluster) write() error {
	var total atomic.Int64
	err := c.each(func(p *process) error {
		var writes int64
		err := p.call("Write", true, &writes)
		total.Add(writes)
		return err
	})
	for g := range c.histories {
		// Any of the writes may have gone to this group.
		c.histories[g].possible += total.Load() + clients
	}
	fmt.Fprintf(c.out, "write: %.0f writes a second by %d clients\n", float64(total.Load())/c.Time.Seconds(), clients)
	return err
}

// failover injects a fault into the host that leads the first group. It prints how long it takes
// until another host knows a new leader for every group that the faulty host led.
func (c *cluster) failover(name string, fault func(*process) error) error {
	// Followers rate-limit their probes of the leader, so wait until they may probe again.
	time.Sleep(c.Silence)
	before, err := c.processes[0].leaders()
	if err != nil {
		return err
	}
	i := 0
	for i+1 < len(c.processes) && c.processes[i].config.ID != string(before[0].ID) {
		i++
	}
	victim, witness, began := raft.ServerID(c.processes[i].config.ID), &c.processes[(i+1)%len(c.processes)], time.Now()
	after := before
	for err = fault(&c.processes[i]); err == nil && slices.ContainsFunc(after, func(l raft.LeaderInfo) bool { return l.ID == victim || l.ID == "" }); {
		if time.Since(began) > stuckAfter {
			return errors.New("some groups still have no new leader after the fault")
		}
		time.Sleep(c.Silence / 3)
		after, err = witness.leaders()
	}
	if err != nil {
		return err
	}
	var waits []time.Duration
	successors := map[raft.ServerID]int{}
	for g, leader := range after {
		if leader.Term != before[g].Term {
			waits = append(waits, leader.Since.Sub(began).Round(time.Millisecond))
			successors[leader.ID]++
		}
	}
	if slices.Sort(waits); len(waits) > 0 {
		fmt.Fprintf(c.out, "%s: half of %d groups have a new leader after %v, and all after %v; groups per new leader: %v\n", name, len(waits), waits[len(waits)/2], waits[len(waits)-1], successors)
	}
	return errors.Join(c.heal(), c.awaitGroups())
}

// starve pauses host processes while clients keep some of the groups busy. It has three phases: one
// process is paused for 6/7 of the time, then all processes are paused for 6/7 of the time, and
// then all are paused continuously. It fails if 1 % of the groups change their term.
func (c *cluster) starve() error {
	_, err := c.underLoad(func(context.Context) error {
		return errors.Join(c.starveSome(1, c.Silence/5), c.starveSome(3, c.Silence/5), c.starveSome(3, c.Time))
	})
	return err
}

// starveSome repeatedly pauses the given number of processes. The argument stopped is the length of
// each pause. The processes run only briefly between pauses.
func (c *cluster) starveSome(processes int, stopped time.Duration) error {
	before, beforeErr := c.processes[0].leaders()
	starveErr := forEach(processes, func(i int) (err error) {
		for end := time.Now().Add(c.Time); err == nil && time.Now().Before(end); {
			time.Sleep(rand.N(c.Silence / 15))
			err = c.processes[i].Pause()
			time.Sleep(stopped)
			err = errors.Join(err, c.processes[i].Resume())
		}
		return err
	})
	time.Sleep(2 * c.Silence) // wait for any elections that the pauses have caused
	after, afterErr := c.processes[0].leaders()
	if err := errors.Join(beforeErr, starveErr, afterErr); err != nil {
		return err
	}
	changed := 0
	for g := range after {
		if after[g].Term != before[g].Term {
			changed++
		}
	}
	fmt.Fprintf(c.out, "starve: %d of 3 processes stopped for %v at a time, during %v: %d groups change their term\n", processes, stopped, c.Time, changed)
	if 100*changed >= c.Groups {
		return fmt.Errorf("%d of %d groups have changed their term", changed, c.Groups)
	}
	return nil
}

// faults kills, pauses or cuts off one process at a time, and sometimes two, while clients use all
// groups on all hosts.
func (c *cluster) faults() error {
	kinds, faults := []func(*process) error{(*process).Kill, (*process).Pause, (*process).cut}, 0
	operations, err := c.underLoad(func(ctx context.Context) (err error) {
		for end := time.Now().Add(c.Time); err == nil && ctx.Err() == nil && (time.Now().Before(end) || faults < len(kinds)); {
			for _, i := range rand.Perm(len(c.processes))[:1+rand.IntN(5)/4] {
				err = errors.Join(err, kinds[faults%len(kinds)](&c.processes[i]))
				faults++
			}
			time.Sleep(rand.N(3 * c.Silence))
			err = errors.Join(err, c.heal())
			time.Sleep(rand.N(3 * c.Silence))
		}
		return err
	})
	if err == nil {
		err = c.awaitGroups()
	}
	if err == nil {
		fmt.Fprintf(c.out, "faults: %d faults, %d successful operations; every group is linearizable and works on every host\n", faults, operations)
	}
	return err
}

// underLoad runs the callback while clients read and write on all hosts. It returns how many client
// operations succeeded. If an operation hangs or is not linearizable, underLoad cancels the
// callback's context and returns an error.
func (c *cluster) underLoad(do func(context.Context) error) (int64, error) {
	ctx, stop := context.WithCancel(context.Background())
	var operations atomic.Int64
	var running sync.WaitGroup
	failures := make([]error, 60) // one for each client
	for i := range failures {
		running.Go(func() {
			for pace := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-pace {
				// Some groups are busy, and many idle.
				g := rand.IntN(1 + rand.IntN(1+rand.IntN(c.Groups)))
				if err := c.operate(&c.processes[i%len(c.processes)], Operation{Group: g, Writes: rand.IntN(3) > 0, Timeout: c.Silence / 3}); err == nil {
					operations.Add(1)
				} else if errors.Is(err, errNotLinearizable) || errors.Is(err, child.ErrHangs) {
					failures[i] = fmt.Errorf("group %d: %w", g, err)
					stop()
				}
			}
		})
	}
	err := do(ctx)
	stop()
	running.Wait()
	return operations.Load(), errors.Join(append(failures, err)...)
}
