package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// writers is a set of clients, with a history of their results. Each client sends one command after
// the other, either to the leader or to any server for forwarding.
type writers struct {
	c     *cluster
	pace  time.Duration
	gate  sync.RWMutex // read-locked while a command is pending
	group sync.WaitGroup

	mu      sync.Mutex
	history []write

	// Only the goroutine that calls the method burst uses these fields.
	extra, extraSeq uint32
	rng             *rand.Rand

	// ackedTerm is the largest term of an acknowledged command.
	ackedTerm atomic.Uint64
}

// applyTimeout is how long a client waits for the outcome of a command before giving up.
const applyTimeout = 5 * time.Second

// startWriters starts n clients, and the check of their writes, which run until ctx ends. Call the
// method wait to wait until they have exited.
func startWriters(ctx context.Context, c *cluster, n int, pace time.Duration, seed uint64) *writers {
	w := &writers{c: c, pace: pace, extra: uint32(n) + 1, rng: rand.New(rand.NewPCG(seed, uint64(n)+1))}
	for i := range n {
		rng := rand.New(rand.NewPCG(seed, uint64(i)+1))
		w.group.Go(func() { w.run(ctx, uint32(i)+1, rng) })
	}
	w.group.Go(func() { w.verify(ctx) })
	return w
}

func (w *writers) wait() { w.group.Wait() }

// pause stops the clients from sending, and returns once no command is pending. resume lets
// them continue.
func (w *writers) pause()  { w.gate.Lock() }
func (w *writers) resume() { w.gate.Unlock() }

func (w *writers) run(ctx context.Context, client uint32, rng *rand.Rand) {
	for seq := uint32(1); ctx.Err() == nil; seq++ {
		p := w.c.Leader()
		call := control.Apply
		if rng.IntN(4) == 0 {
			call = control.Propose
		}
		// Sometimes sends to a server that may not be the leader.
		if p == nil || call == control.Propose || rng.IntN(50) == 0 {
			all := w.c.members()
			p = all[rng.IntN(len(all))]
		}
		w.gate.RLock()
		res := w.send(p, call, nil, client, seq, payload(rng, client, seq))
		w.gate.RUnlock()
		delay := w.pace
		if res.Outcome != control.Acked {
			delay = 20*time.Millisecond + 2*w.pace
		}
		child.Sleep(ctx, delay/2+rand.N(delay+1))
	}
}

// send sends one command and records its outcome. It waits for the outcome even if the run
// ends, because the history needs it.
func (w *writers) send(p *process, call string, params url.Values, client, seq uint32, cmd []byte) control.Result {
	start := w.c.Now()
	res := p.do(context.Background(), applyTimeout, call, params, cmd)
	rec := write{Client: client, Seq: seq, Sum: sum(cmd), Node: p.id, Start: start, End: w.c.Now(), Result: res}
	w.c.count(func(s *stats) {
		s.writes[res.Outcome]++
		if res.Passed {
			s.passed++
		}
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history = append(w.history, rec)
	if res.Outcome == control.Acked && res.Term > w.ackedTerm.Load() {
		w.ackedTerm.Store(res.Term)
	}
	return res
}

// burst sends n commands of the given size to p, one after the other and under a separate
// client ID. It returns how many were acknowledged. Only one goroutine may call it.
func (w *writers) burst(p *process, n, size int) (acked int) {
	for range n {
		w.extraSeq++
		if w.send(p, control.Apply, nil, w.extra, w.extraSeq, command(w.rng, w.extra, w.extraSeq, size)).Outcome == control.Acked {
			acked++
		}
	}
	return acked
}

// mark is a unique command that is added to a restored state, so that the checks can tell whether
// the restore took effect.
type mark struct {
	writeID
	cmd []byte
}

// newMark returns a new command for marking a restored state. It uses the same client ID as the
// method burst.
func (w *writers) newMark() mark {
	w.extraSeq++
	return mark{writeID{w.extra, w.extraSeq}, command(w.rng, w.extra, w.extraSeq, 1)}
}

// restore makes p restore a snapshot that holds p's own state plus the command m. The history
// records the restore as a write of m. Before the restore, p disconnects itself from the servers in
// cutFrom.
func (w *writers) restore(p *process, m mark, cutFrom []*process) control.Result {
	return w.send(p, control.Restore, url.Values{"cut": addresses(cutFrom)}, m.client, m.seq, m.cmd)
}

// record returns all writes so far, with their outcomes.
func (w *writers) record() []write {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clip(w.history)
}

// payload makes a command. Most are small; some are larger than a network buffer.
func payload(rng *rand.Rand, client, seq uint32) []byte {
	size := 20 + rng.IntN(200)
	if rng.IntN(100) == 0 {
		size = 1 + rng.IntN(128<<10)
	}
	return command(rng, client, seq, size)
}

// command returns a unique command, padded with size bytes.
func command(rng *rand.Rand, client, seq uint32, size int) []byte {
	b := fmt.Appendf(nil, "%d %d ", client, seq)
	return append(b, bytes.Repeat([]byte{byte(rng.Uint32())}, size)...)
}

// sum hashes a command in the same way as the nodes do.
func sum(cmd []byte) uint64 {
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(cmd))))
	h.Write(cmd)
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// verify repeatedly calls VerifyLeader on every server that was last seen as the leader. If a
// command of a newer term was acknowledged before the call, the call must fail, because a read from
// that server would miss the command. verify does not wait for one call before it makes the next.
// This ensures that a suspended leader still receives calls after a new leader is elected, when a
// stale read is possible.
func (w *writers) verify(ctx context.Context) {
	var asked sync.WaitGroup
	defer asked.Wait()
	for ; ctx.Err() == nil; child.Sleep(ctx, 100*time.Millisecond) {
		for _, p := range w.c.members() {
			if s, up := w.c.Last(p); !up || s.State != "Leader" {
				continue
			}
			lib, acked := p.library(), w.ackedTerm.Load()
			asked.Go(func() {
				res := p.do(ctx, applyTimeout, control.Verify, nil, nil)
				if res.Outcome == control.Acked {
					w.c.noteVerified(p, lib, res.Term, acked)
				}
			})
		}
	}
}

// noteVerified counts a successful VerifyLeader. The call should not have succeeded if the server's
// term was outdated. With this library, such a success fails the run. With hashicorp/raft it is
// only counted, because that library is known to accept the answer to an earlier heartbeat as a
// confirmation.
func (c *cluster) noteVerified(p *process, lib library, term, acked uint64) {
	stale := term < acked
	c.mu.Lock()
	c.stats.verified++
	if stale {
		c.stats.stale++
	}
	c.mu.Unlock()
	if stale && !lib.peer() {
		c.Fail(fmt.Errorf("%s (%s) was confirmed as leader in term %d after a command of term %d had been acknowledged",
			p.id, lib.name, term, acked))
	}
}
