package nodes

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// heldByHashicorp is how many committed commands hashicorp/raft holds for its FSM by default.
const heldByHashicorp = 129 * 64

var smallDelays = options{latency: time.Millisecond, sync: time.Millisecond}

// flood calls Apply until a call is refused or limit calls are admitted, and returns their number.
func (n *node) flood(limit int, timeout time.Duration) (admitted int) {
	for ; admitted < limit; admitted++ {
		began := time.Now()
		if f := n.Apply(nil, timeout); time.Since(began) >= timeout && errors.Is(f.Error(), raft.ErrEnqueueTimeout) {
			break
		}
	}
	return admitted
}

// A leader whose FSM hangs admits about as many commands as hashicorp/raft. It appends no command
// that it has refused.
func TestOverloadIsRefusedEarly(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.fsm.apply.Hold()
		admitted := lead.flood(3*heldByHashicorp, time.Second)
		if admitted < heldByHashicorp || admitted > heldByHashicorp*5/4 {
			t.Errorf("the leader has admitted %d commands", admitted)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := lead.Propose(ctx, nil); !errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("Propose returns %v, want ErrNoEffect", err)
		}
		lead.fsm.apply.Release()
		c.must(lead.Barrier(0))
		if applied := len(lead.fsm.list()); applied != admitted {
			t.Errorf("%d commands were admitted, and %d are applied", admitted, applied)
		}
	})
}

// Commands that wait for the followers are no overload. When they are committed all at once, a
// caller still waits only until the FSM has applied one more.
func TestLeaderAdmitsWhatHashicorpAdmits(t *testing.T) {
	const commands, timeout = 2 * heldByHashicorp, 5 * time.Millisecond
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.fsm.applyTime = time.Millisecond
		for _, n := range followers {
			n.disk.gate.Hold()
		}
		if admitted := lead.flood(commands, timeout); admitted < commands {
			t.Fatalf("the leader has admitted only %d commands while its followers were slow", admitted)
		}
		for _, n := range followers {
			n.disk.gate.Release()
		}
		c.wait("the commit", func() bool { return lead.CommitIndex() > commands })
		if admitted := lead.flood(500, timeout); admitted < 500 {
			t.Errorf("the leader has admitted only %d commands while its FSM made progress", admitted)
		}
	})
}

// Callers that are held back without a timeout return when the server stops leading.
func TestHeldCallersLeaveWithTheLeadership(t *testing.T) {
	for name, end := range map[string]func(*cluster, *node){
		"cut off":  (*cluster).isolate,
		"transfer": func(_ *cluster, lead *node) { lead.LeadershipTransfer() },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, smallDelays, func(t *testing.T, c *cluster) {
				lead := c.leader()
				lead.fsm.apply.Hold()
				lead.flood(3*heldByHashicorp, time.Second)
				held := make(chan raft.Future)
				go func() { held <- lead.Apply(nil, 0) }()
				synctest.Wait()
				end(c, lead)
				select {
				case f := <-held:
					if err := outcome(f); err != raft.ErrNotLeader && err != raft.ErrLeadershipTransferInProgress {
						t.Errorf("the caller gets %v", err)
					}
				case <-time.After(patience):
					t.Error("the caller is still held back")
				}
			})
		})
	}
}

// A rush repeats Propose on some servers, of which the followers come first.
type rush struct {
	servers, callers int // callers is for each server
	timeout          time.Duration
	cancels          bool // the callers have no deadline, and cancel after the timeout
	latency          time.Duration
	period           time.Duration // unless 0, the callers take turns, and each calls once in this time

	cost    func(index uint64) time.Duration // of a call of the FSM
	batches bool

	beside func(ctx context.Context, lead, follower *node) // another load, unless nil
}

// probe calls a follower once a second, with too little time.
func probe(ctx context.Context, _, follower *node) {
	for ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(ctx, 150*time.Millisecond)
		_, _, _ = follower.Propose(ctx, nil)
		cancel()
		time.Sleep(time.Second)
	}
}

// importRows keeps 400 commands in flight by Apply.
func importRows(ctx context.Context, lead, _ *node) {
	var all sync.WaitGroup
	for range 400 {
		all.Go(func() {
			for ctx.Err() == nil && lead.Apply(nil, 0).Error() == nil {
			}
		})
	}
	all.Wait()
}

func (r rush) propose(ctx context.Context, n *node) error {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	if r.cancels {
		timed := ctx
		ctx, cancel = context.WithCancel(context.Background())
		defer cancel()
		context.AfterFunc(timed, cancel)
	}
	_, _, err := n.Propose(ctx, nil)
	return err
}

func each(d time.Duration) func(uint64) time.Duration { return func(uint64) time.Duration { return d } }

// oneInTen makes a tenth of the commands take d, and the others no time.
func oneInTen(d time.Duration) func(uint64) time.Duration {
	return func(index uint64) time.Duration {
		if (index*0x9E3779B97F4A7C15>>33)%10 == 0 {
			return d
		}
		return 0
	}
}

// withPause is like each, but the FSM stands still from the bubble's fourth second to its sixth.
func withPause(d time.Duration) func(uint64) time.Duration {
	return func(uint64) time.Duration {
		if left := time.Until(time.Date(2000, 1, 1, 0, 0, 6, 0, time.UTC)); left <= 2*time.Second {
			return max(left, d)
		}
		return d
	}
}

// slowAtFirst makes each call take a second until the bubble's eighth second, and then no time.
func slowAtFirst(uint64) time.Duration {
	if time.Now().Before(time.Date(2000, 1, 1, 0, 0, 8, 0, time.UTC)) {
		return time.Second
	}
	return 0
}

type costlyFSM struct {
	*journal
	cost func(index uint64) time.Duration
}

func (f costlyFSM) Apply(e *raft.Log) any {
	time.Sleep(f.cost(e.Index))
	return nil
}

type costlyBatchingFSM struct{ costlyFSM }

func (f costlyBatchingFSM) ApplyBatch(entries []*raft.Log) []any {
	time.Sleep(f.cost(entries[0].Index))
	return make([]any, len(entries))
}

type rushResult struct {
	perSecond   []int         // the successes on each server, in the second half
	backlog     uint64        // the most entries that have waited for the FSM in the second half
	lastFailure time.Duration // 0 if no call has failed
}

func (r rush) play(t *testing.T, span time.Duration) (res rushResult) {
	opts := options{latency: cmp.Or(r.latency, time.Millisecond), sync: time.Millisecond}
	opts.prepare = func(n *node) {
		n.user = func(j *journal) raft.FSM {
			if r.batches {
				return costlyBatchingFSM{costlyFSM{j, r.cost}}
			}
			return costlyFSM{j, r.cost}
		}
	}
	bubble(t, opts, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		nodes, late := append(followers, lead)[:r.servers], make([]atomic.Int64, r.servers)
		var lastFailure atomic.Int64
		var all sync.WaitGroup
		began := time.Now()
		if r.beside != nil {
			ctx, cancel := context.WithTimeout(t.Context(), span)
			defer cancel()
			all.Go(func() { r.beside(ctx, lead, followers[0]) })
		}
		for i := range r.callers * r.servers {
			all.Go(func() {
				for due := r.period * time.Duration(i) / time.Duration(r.callers); time.Since(began) < span; due += r.period {
					time.Sleep(due - time.Since(began))
					err := r.propose(t.Context(), nodes[i/r.callers])
					if at := time.Since(began); err != nil {
						lastFailure.Store(int64(at))
					} else if span/2 < at && at <= span {
						late[i/r.callers].Add(1)
					}
				}
			})
		}
		for time.Sleep(span / 2); time.Since(began) < span; time.Sleep(span / 200) {
			res.backlog = max(res.backlog, lead.LastIndex()-lead.AppliedIndex())
		}
		all.Wait()
		res.lastFailure = time.Duration(lastFailure.Load())
		for i := range late {
			res.perSecond = append(res.perSecond, int(2*time.Duration(late[i].Load())*time.Second/span))
		}
	})
	t.Logf("%+v", res)
	return res
}

// The FSM applies 100 commands a second. However many more the callers of Propose want, it gets no
// more work than they wait for, and calls succeed at over half of its rate, on all servers.
func TestProposeStaysLevelUnderOverload(t *testing.T) {
	const ms = time.Millisecond
	for name, r := range map[string]rush{
		"one follower":    {servers: 1, callers: 400, timeout: time.Second, cost: each(10 * ms)},
		"all servers":     {servers: 3, callers: 150, timeout: time.Second, cost: each(10 * ms)},
		"short deadlines": {servers: 3, callers: 30, timeout: 200 * ms, cost: each(10 * ms)},
		"long deadlines":  {servers: 1, callers: 800, timeout: 5 * time.Second, cost: each(10 * ms)},
		"patient callers": {servers: 3, callers: 150, timeout: time.Hour, cost: each(10 * ms)},
		"at a distance":   {servers: 3, callers: 150, timeout: time.Second, cost: each(10 * ms), latency: 40 * ms},
		"mixed costs":     {servers: 1, callers: 400, timeout: time.Second, cost: oneInTen(100 * ms)},
	} {
		t.Run(name, func(t *testing.T) {
			res, sum := r.play(t, 40*time.Second), 0
			for _, rate := range res.perSecond {
				sum += rate
			}
			if res.backlog > uint64(max(200, min(r.servers*r.callers, int(r.timeout/(10*ms))))) || sum < 50 || slices.Min(res.perSecond) == 0 {
				t.Errorf("%d entries have waited for the FSM, and the servers had %v successes a second", res.backlog, res.perSecond)
			}
			if r.timeout == time.Hour && res.lastFailure > 0 {
				t.Error("a patient caller has failed")
			}
		})
	}
}

// Callers that cancel leave a backlog that does not grow, and many of them get their answers.
func TestProposeServesCallersThatCancel(t *testing.T) {
	r := rush{servers: 1, callers: 1000, period: 5 * time.Second, timeout: 5 * time.Second, cancels: true, cost: each(10 * time.Millisecond)}
	if res := r.play(t, 40*time.Second); res.backlog > 300 || res.perSecond[0] < 50 {
		t.Errorf("%d entries have waited for the FSM, and %v calls a second have succeeded", res.backlog, res.perSecond)
	}
}

// An FSM that keeps up is not taken for overloaded, whatever a single call of it takes, and even after
// it has paused.
func TestProposeLeavesHealthyLoadsAlone(t *testing.T) {
	const ms = time.Millisecond
	for name, tt := range map[string]struct {
		rush
		failsUntil time.Duration
		perSecond  int
	}{
		"a load that just fits":        {rush{servers: 1, callers: 90, timeout: time.Second, cost: each(10 * ms)}, 0, 95},
		"costly batches":               {rush{servers: 1, callers: 64, timeout: time.Second, cost: each(300 * ms), batches: true}, 0, 100},
		"very costly batches":          {rush{servers: 1, callers: 400, timeout: time.Hour, cost: each(1500 * ms), batches: true}, 0, 32},
		"a cold distant server":        {rush{servers: 1, callers: 300, timeout: 400 * ms, cost: each(0), latency: 40 * ms}, 0, 1000},
		"a slow phase":                 {rush{servers: 1, callers: 100, period: time.Second, timeout: 500 * ms, cost: slowAtFirst, batches: true, latency: 40 * ms}, 9 * time.Second, 95},
		"a pause":                      {rush{servers: 1, callers: 50, timeout: time.Second, cost: withPause(0), latency: 20 * ms}, 6 * time.Second, 300},
		"a pause amid costly batches":  {rush{servers: 1, callers: 100, period: time.Second, timeout: 700 * ms, cost: withPause(300 * ms), batches: true}, 9 * time.Second, 95},
		"a pause amid short deadlines": {rush{servers: 1, callers: 500, period: time.Second, timeout: 100 * ms, cost: withPause(40 * ms), batches: true}, 9 * time.Second, 490},
		"a pause at a distance":        {rush{servers: 1, callers: 80, period: time.Second, timeout: 500 * ms, cost: withPause(10 * ms), latency: 50 * ms}, 10 * time.Second, 75},
		"a pause amid a full pool":     {rush{servers: 1, callers: 85, timeout: time.Second, cost: withPause(10 * ms)}, 14 * time.Second, 95},
		"a probe at a distance":        {rush{servers: 1, callers: 80, period: time.Second, timeout: 400 * ms, cost: each(10 * ms), latency: 50 * ms, beside: probe}, 0, 75},
		"a probe beside a full pool":   {rush{servers: 1, callers: 90, timeout: time.Second, cost: each(10 * ms), beside: probe}, 0, 95},
		"an import":                    {rush{servers: 1, callers: 200, period: 10 * time.Second, timeout: 8 * time.Second, cost: each(10 * ms), beside: importRows}, 0, 15},
	} {
		t.Run(name, func(t *testing.T) {
			if res := tt.play(t, 20*time.Second); res.lastFailure > tt.failsUntil || res.perSecond[0] < tt.perSecond {
				t.Errorf("a call has failed after %v, and %d have succeeded a second", res.lastFailure, res.perSecond[0])
			}
		})
	}
}

// A call that is held back has no effect, and the next one learns of a removal.
func TestProposeIsHeldBackBehindAHungFSM(t *testing.T) {
	opts := smallDelays
	opts.config = func(c *raft.Config) { c.ShutdownOnRemove = false }
	bubble(t, opts, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		n := followers[0]
		propose := func(timeout time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			_, _, err := n.Propose(ctx, nil)
			return err
		}
		n.fsm.apply.Hold()
		defer n.fsm.apply.Release()
		for range 10 {
			_ = propose(time.Second) // the first ones pass, and time out
		}
		last := lead.LastIndex()
		if err := propose(time.Second); !errors.Is(err, raft.ErrNoEffect) || !errors.Is(err, context.DeadlineExceeded) || lead.LastIndex() != last {
			t.Errorf("a later call returns %v, and has appended %d entries", err, lead.LastIndex()-last)
		}
		c.must(lead.RemoveServer(n.id, 0, 0))
		time.Sleep(5 * time.Second)
		if err := propose(time.Second); !errors.Is(err, raft.ErrRemoved) {
			t.Errorf("after the removal, a call returns %v", err)
		}
	})
}
