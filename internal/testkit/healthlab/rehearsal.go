package healthlab

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// This file plays a Procedure in drawn circumstances, and checks the writes and each report
// meanwhile.

// circumstances are the drawn conditions of one rehearsal.
type circumstances struct {
	age        time.Duration // an older cluster has compared its states before
	writePause time.Duration
	launchTime time.Duration // from a stop until the port is open again
	loadTime   time.Duration // of a snapshot
	digestTime time.Duration
	isGraceful bool

	fault              string
	faultAt, faultTime time.Duration
}

// rehearsal is one run of a Procedure.
type rehearsal struct {
	*Lab
	Procedure
	circumstances

	order      []*Server
	machines   []machine // in the order of Members
	removed    *Server   // may be told to stop
	began      time.Time
	background sync.WaitGroup

	isOver   atomic.Bool
	writeErr error // read after background has ended
}

// machine is the supervisor's knowledge of a server.
type machine struct {
	isBusy    chan struct{} // full during a restart
	awayUntil atomic.Int64  // when the port opens again, in Unix nanoseconds
}

func (m *machine) noteAway(d time.Duration) { m.awayUntil.Store(time.Now().Add(d).UnixNano()) }

// Rehearse plays the procedure once, and returns what was wrong. It must be called inside a
// synctest bubble. The logger may be nil.
func (p Procedure) Rehearse(rng *rand.Rand, logger *slog.Logger) error {
	millis := func(choices ...time.Duration) time.Duration {
		return choices[rng.IntN(len(choices))] * time.Millisecond
	}
	r := &rehearsal{Procedure: p,
		age: millis(0, 0, 25_000), writePause: millis(50, 500, 2000, 20_000), isGraceful: rng.IntN(3) > 0,
		launchTime: millis(0, 30, 300, 4000), loadTime: millis(0, 0, 200, 1000, 2000, 12_000), digestTime: millis(0, 0, 500, 3000),
		fault:   []string{"none", "cut", "cut", "crash", "transfer", "slow disk"}[rng.IntN(6)],
		faultAt: time.Duration(rng.Int64N(int64(millis(3000, 15_000)))), faultTime: millis(300, 3000, 15_000)}
	r.Lab = New(Layout{Servers: []int{3, 3, 3, 4, 5, 5}[rng.IntN(6)], TLS: p.needsTLS, Proxy: rng.IntN(2) == 0, Logger: logger, Tune: func(c *raft.Config) {
		c.CompareInterval = r.age * 4 / 5
	}})
	r.prepare(rng)
	victim := r.Members[rng.IntN(r.Servers)]
	r.background.Go(r.keepWriting)
	r.background.Go(func() { r.disturb(victim) })
	err := p.steps(r)
	if r.endWrites(); err == nil && !p.isFaulty {
		err = errors.Join(r.AwaitWell(), r.CheckWell(r.Ask()))
	}
	if err = errors.Join(err, r.writeErr, r.Close()); err != nil {
		return fmt.Errorf("order %v, proxy %t, fault on %s, %+v: %w", r.order, r.Proxy, victim, r.circumstances, err)
	}
	return nil
}

func (r *rehearsal) prepare(rng *rand.Rand) {
	r.burst(20)
	time.Sleep(r.age)
	r.machines = make([]machine, r.Servers)
	for i, s := range r.Members {
		r.must(s.snapshot())
		s.RestoreTime.Store(int64(r.loadTime))
		s.digestTime.Store(int64(r.digestTime))
		r.machines[i].isBusy = make(chan struct{}, 1)
	}
	if r.order = append(r.Others(r.Leader()), r.Leader()); rng.IntN(3) == 0 {
		slices.Reverse(r.order)
	}
	r.began = time.Now()
}

// disturb causes the passing fault.
func (r *rehearsal) disturb(s *Server) {
	switch time.Sleep(r.faultAt); r.fault {
	case "cut":
		s.cutFrom(r.Others(s)...)
		time.Sleep(r.faultTime)
		s.reconnect()
	case "crash":
		if len(r.machines[slices.Index(r.Members, s)].isBusy) == 0 {
			r.restart(s, false, r.faultTime, func() {})
		}
	case "transfer":
		for _, o := range r.Members {
			if n := o.Node(); n != nil {
				n.LeadershipTransfer() // only the leader does it
			}
		}
	case "slow disk":
		s.WriteTime.Store(int64(80 * time.Millisecond))
		time.Sleep(r.faultTime)
		s.WriteTime.Store(0)
	}
}

// isCalm reports whether the passing fault is over, and its server has had time to return.
func (r *rehearsal) isCalm() bool {
	return time.Since(r.began) > r.faultAt+r.faultTime+r.loadTime+3*time.Second
}

// keepWriting writes until the end. Only a fault beside a restart may stop the writes.
func (r *rehearsal) keepWriting() {
	for ; !r.isOver.Load() && r.writeErr == nil; time.Sleep(r.writePause) {
		wasCalm := r.isCalm()
		err := await(inTime/2, func() error { return r.Write(8, 2*time.Second) })
		isExcused := (r.fault == "cut" || r.fault == "crash") && !wasCalm && time.Since(r.began) >= r.faultAt
		if err != nil && !isExcused {
			r.writeErr = fmt.Errorf("writes have stopped after %v: %w", time.Since(r.began), err)
		}
	}
}

// endWrites waits for the last write, the end of the fault and all starts.
func (r *rehearsal) endWrites() {
	r.isOver.Store(true)
	r.background.Wait()
	time.Sleep(time.Second)
}

// until asks for the report every 100 ms, and returns at the first that agrees.
func (r *rehearsal) until(goal string, agrees func(Verdict) bool) error {
	for end := time.Now().Add(2 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		asked := time.Now()
		v := r.Ask()
		switch harm := harmfulAdvice.FindString(r.withoutJustAdvice(v.Text, asked)); {
		case harm != "" && !r.isFaulty:
			return v.wrong("after %v no server needs %q", asked.Sub(r.began), harm)
		case agrees(v):
			return nil
		case time.Now().After(end):
			return v.wrong("the operator has waited two minutes for %s", goal)
		}
	}
}

var harmfulAdvice = regexp.MustCompile(`(?i)\bstop (it|the|this|all|n\d)|\bremove\b|new directory|restart it|CompareInterval|\brecover\b|replace the`)

// withoutJustAdvice drops from a report the advice on a removed server, and that for the case that
// servers with a closed port never return.
func (r *rehearsal) withoutJustAdvice(text string, asked time.Time) string {
	var just []string
	if r.removed != nil {
		just = append(just, r.removed.ID+" is not a member of this cluster")
	}
	for i, s := range r.Members {
		if r.machines[i].awayUntil.Load() >= asked.UnixNano() {
			just = append(just, "If it is gone for good: raftctl remove "+s.ID, "Only if their disks are lost for good")
		}
	}
	var rest strings.Builder
	for line := range strings.Lines(text) {
		for _, beginning := range just {
			line, _, _ = strings.Cut(line, beginning)
		}
		rest.WriteString(line)
	}
	return rest.String()
}
