package raftstate

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
)

// This file checks the promises that docs/reference/raftstate.md and timer_due.go make about timers
// and keys, in random histories. Virtual time is the true time, and each server has a wall clock of
// its own.

var clockHistories = flag.Int("clocks", 6, "the number of histories in TestRandomClocks")

var (
	bankVersion0 = New[bank]("bank", Commands{"add": add{}, "plan": plan{}})
	bankVersion1 = New[bank]("bank", Commands{"add": add{}, "plan": plan{}}, Commands{"note": note{}}).BeginWith(nil)
)

// settling is the time after a fault by which a leader is elected and the others have caught up.
const settling = 15 * time.Second

// A stamp says when and where an entry was appended.
type stamp struct {
	at     time.Time
	server life
}

// A life is the recent past of a server.
type life struct {
	skew      time.Duration // The error of the wall clock.
	restored  time.Time     // The last start, or restore of a snapshot.
	connected time.Time     // The last start, or end of a partition.
}

// hasSeen reports whether the server has certainly seen an entry arrive that was appended at t.
func (l life) hasSeen(t time.Time) bool {
	return l.restored.Before(t) && l.connected.Add(settling).Before(t)
}

func isSmall(skew time.Duration) bool { return skew.Abs() <= 2*time.Second }

type clockLab struct {
	*cluster[bank]
	rng *rand.Rand

	mu        sync.Mutex
	lives     [3]life
	appended  map[[2]uint64]stamp // The key is the index and the term.
	committed map[uint64]stamp
	fired     map[string]uint64 // The entry that has fired each timer.
}

// stamped returns a copy of an entry with the time of its leader's clock. The leader sees it first.
func (c *clockLab) stamped(server int, e raft.Log) (*raft.Log, stamp) {
	c.mu.Lock()
	defer c.mu.Unlock()
	id := [2]uint64{e.Index, e.Term}
	s, ok := c.appended[id]
	if !ok {
		s = stamp{e.AppendedAt, c.lives[server]}
		c.appended[id] = s
	}
	e.AppendedAt = s.at.Add(s.server.skew)
	return &e, s
}

func (c *clockLab) life(server int, change func(*life)) life {
	c.mu.Lock()
	defer c.mu.Unlock()
	if change != nil {
		change(&c.lives[server])
	}
	return c.lives[server]
}

// A watchedFSM gives entries the times of their leaders' clocks, and checks each timer that fires.
type watchedFSM struct {
	*fsm[bank]
	lab    *clockLab
	server int
}

func (f watchedFSM) Apply(l *raft.Log) any {
	l, s := f.lab.stamped(f.server, *l)
	var e entry
	_ = f.machine.decodeEntry(l.Data, &e)
	f.lab.checkEntry(l.Index, s, e.Timer, f.freeze().Timers)
	return f.fsm.Apply(l)
}

func (f watchedFSM) Restore(r io.ReadCloser) error {
	f.lab.life(f.server, func(l *life) { l.restored = time.Now() })
	return f.fsm.Restore(r)
}

func (c *clockLab) start(i int, m *Machine[bank]) error {
	return c.servers.Start(i, func(config raftnode.Config) (*Replica[bank], error) { return c.open(i, m, config) })
}

func (c *clockLab) open(i int, m *Machine[bank], config raftnode.Config) (*Replica[bank], error) {
	config.Raft, config.Logger = raft.DefaultConfig(), discard
	config.Raft.TrailingLogs, config.Raft.Version = 5, m.Version()
	c.life(i, func(l *life) { l.restored, l.connected = time.Now(), time.Now() })
	r, err := m.start(hclog.NewNullLogger(), func(f raft.FSM) (*raftnode.Node, error) {
		watched := watchedFSM{f.(*fsm[bank]), c, i}
		watched.schedule.wallClock = func(now time.Time) time.Time { return now.Add(c.life(i, nil).skew) }
		return raftnode.Open(config, watched)
	})
	if err != nil {
		return nil, err
	}
	private.NodeOf(r.Node.Raft).WatchAppends(func(entries []*raft.Log, firstNew uint64) {
		copies := make([]*raft.Log, len(entries))
		for j, e := range entries {
			copies[j], _ = c.stamped(i, *e)
		}
		r.recordArrivals(copies, firstNew)
	})
	return r, nil
}

// checkEntry checks that a committed entry fires no timer twice, early or out of order.
func (c *clockLab) checkEntry(index uint64, now stamp, name string, pending Map[string, timer]) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.committed[index] = now
	t := pending.tree.Get(name)
	if t == nil || c.fired[name] == index {
		return
	}
	set, leader := c.committed[t.Set], now.server
	fail := func(problem string) {
		c.t.Errorf("%s of %v has fired %s: set %+v, fired %+v", name, t.Delay, problem, set, now)
	}
	took, isBeforeDeadline := now.at.Sub(set.at), now.at.Add(leader.skew).Before(t.wallClockDeadline())
	clocksAgree := isSmall(set.server.skew) && isSmall(leader.skew)
	switch {
	case c.fired[name] != 0:
		fail("twice")
	case took < t.Delay && leader.hasSeen(set.at):
		fail("early, although the leader has seen its entry arrive")
	case took < t.Delay && strings.HasPrefix(name, keyExpiryPrefix) && (leader.skew-set.server.skew) < maxClockError:
		fail("early, although it ends a key")
	case took < t.Delay && isBeforeDeadline:
		fail("early, also by the wall clocks")
	case min(took, now.at.Sub(leader.restored)) < min(t.Delay, time.Minute):
		fail("within the distrusted minute")
	case isBeforeDeadline && clocksAgree:
		fail("with a Tx.Time before its deadline")
	}
	c.fired[name] = index
	isInherited := func(name string, t *timer) bool {
		return strings.HasPrefix(name, userTimerPrefix) && c.committed[t.Set].at.Add(settling).Before(leader.restored)
	}
	for otherName, other := range pending.tree.All {
		if clocksAgree && isInherited(name, t) && isInherited(otherName, other) && other.wallClockDeadline().Before(t.wallClockDeadline()) {
			fail("before " + otherName)
		}
	}
}

// checkPending checks that a leader which has had time to settle is late with no timer.
func (c *clockLab) checkPending(server int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	const slack = 8 * time.Second
	leader := c.lives[server]
	caughtUpFor := time.Since(leader.connected) - settling
	for name, t := range c.at(server).fsm.freeze().Timers.All() {
		set := c.committed[t.Set]
		late := time.Since(set.at) - t.Delay
		switch {
		case leader.hasSeen(set.at):
		case strings.HasPrefix(name, keyExpiryPrefix):
			late = min(late, caughtUpFor-t.Delay)
		default: // The server may have seen the entry all the same.
			byWallClocks := time.Since(t.wallClockDeadline()) + leader.skew
			late = min(caughtUpFor-time.Minute, max(caughtUpFor-t.Delay, min(late, byWallClocks)))
		}
		if late > slack {
			c.t.Errorf("%s of %v is %v late at %v: set %+v, leader %+v", name, t.Delay, late, time.Now(), set, leader)
		}
	}
}

// work sets timers and keys through the given server, for at least the time d.
func (c *clockLab) work(server int, d time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Duration(c.rng.Int64N(int64(8 * time.Second)))) {
		delay := func() time.Duration {
			limit := []time.Duration{5 * time.Second, time.Minute, 5 * time.Minute}[c.rng.IntN(3)]
			return 1 + time.Duration(c.rng.Int64N(int64(limit)))
		}
		r, command := c.at(server), plan{Name: fmt.Sprint(c.rng.Uint64()), Delay: delay(), Add: add{1}}
		if r.fsm.published.Load().Version > 0 && c.rng.IntN(2) == 0 {
			command.Add, command.Note = add{}, note{"timer"}
		}
		// Without the margin of CallOnce, keys end while the history lasts.
		_, err := r.call(c.context(), command, envelope{Key: command.Name, Keep: delay()})
		must(c.t, err)
	}
}

func (c *clockLab) setClock(server int) {
	limit := []time.Duration{1, 20 * time.Millisecond, 2 * time.Second, 2 * time.Minute, 8 * time.Hour}[c.rng.IntN(5)]
	c.life(server, func(l *life) { l.skew = time.Duration(c.rng.Int64N(int64(2*limit))) - limit })
}

// startAny usually upgrades a server, and otherwise rolls it back if that is still possible.
func (c *clockLab) startAny(server int) {
	if c.rng.IntN(4) > 0 || c.start(server, bankVersion0) != nil {
		must(c.t, c.start(server, bankVersion1))
	}
}

func (c *clockLab) fault() {
	i, outage := c.rng.IntN(3), time.Duration(c.rng.IntN(3))*45*time.Second
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	switch c.rng.IntN(9) {
	case 0, 1:
		c.setClock(i)
	case 2, 3:
		c.kill(i)
		c.work(i+1, outage)
		c.setClock(i)
		c.startAny(i)
	case 4:
		for i := range 3 {
			c.kill(i)
		}
		time.Sleep(2 * outage)
		for i := range 3 {
			c.startAny(i)
		}
	case 5:
		c.network.Isolate(c.address(i))
		c.work(i+1, outage)
		c.life(i, func(l *life) { l.connected = time.Now() })
		c.network.Heal()
	case 6:
		_ = c.at(i).Node.Snapshot().Error()      // There may be nothing new.
		_, _ = Call(ctx, c.at(i), note{"first"}) // A server may be old.
	default:
		_ = c.at(i).Node.HaveLeadershipTransferred(ctx, raft.ServerID(c.address(i))) // The server may lead.
	}
}

func TestRandomClocks(t *testing.T) {
	need.Slow(t)
	for seed := range uint64(*clockHistories) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			runCluster(t, bankVersion0, 3, func(t *testing.T, cluster *cluster[bank]) {
				c := &clockLab{
					cluster: cluster, rng: rand.New(rand.NewPCG(seed, 0)),
					appended: map[[2]uint64]stamp{}, committed: map[uint64]stamp{}, fired: map[string]uint64{},
				}
				time.Sleep(settling)
				c.network.SetLatency(0, time.Duration(c.rng.IntN(30))*time.Millisecond)
				for i := range 3 {
					c.kill(i)
					c.setClock(i)
					c.startAny(i)
				}
				for range 12 {
					c.work(c.rng.IntN(3), settling+time.Duration(c.rng.IntN(30))*time.Second)
					c.checkPending(c.leader(0))
					c.fault()
				}
				c.read(0)
				c.mu.Lock()
				defer c.mu.Unlock()
				if len(c.fired) < 20 {
					t.Errorf("only %d timers have fired", len(c.fired))
				}
			})
		})
	}
}
