package fleet

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
)

// This file writes to a world, and checks what becomes of the writes and the replicas.

// A tally counts how often each write was applied.
type tally struct{ Counts raftstate.Map[uint64, int64] }

type mark struct{ ID uint64 }

var tallies = raftstate.New[tally]("tally", raftstate.Commands{"mark": mark{}})

func (c mark) Apply(t *tally, tx *raftstate.Tx) (uint64, error) {
	n, _ := t.Counts.Get(c.ID)
	t.Counts.Set(c.ID, n+1)
	return tx.Index, nil
}

// A history has the acknowledged writes.
type history struct {
	writing sync.Mutex
	acks    syncMap[string, []ack]
}

type ack struct{ id, index uint64 }

// reach finds a shard as a client does that follows one redirect.
func (w *world) reach(entrance *machine, shard string) (*raftstate.Replica[tally], error) {
	f := entrance.fleet()
	if f == nil {
		return nil, fmt.Errorf("%s is down", entrance.id)
	}
	if r := f.servingReplica(shard); r != nil {
		return r, nil
	}
	endpoint := f.findLeaderEndpoint(shard)
	for _, m := range w.running() {
		if f := m.fleet(); f != nil && f.config.Endpoint == endpoint {
			if r := f.servingReplica(shard); r != nil {
				return r, nil
			}
		}
	}
	return nil, fmt.Errorf("%s has sent the client to %q, which does not serve %s", entrance.id, endpoint, shard)
}

func (w *world) write(entrance *machine, shard string) error {
	r, err := w.reach(entrance, shard)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	id := rand.Uint64()
	index, err := raftstate.Call(ctx, r, mark{id})
	if err == nil {
		w.writing.Lock()
		defer w.writing.Unlock()
		w.acks.set(shard, append(w.acks.get(shard), ack{id, index}))
	}
	return err
}

func (w *world) writeEverywhere() {
	w.Helper()
	for _, m := range w.running() {
		for _, shard := range w.shards {
			w.await(func() error { return w.write(m, shard) })
		}
	}
}

// load writes once a second, through random hosts.
func (w *world) load() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var clients sync.WaitGroup
	clients.Go(func() {
		for sleep(ctx, time.Second) {
			if hosts := w.running(); len(hosts) > 0 {
				clients.Go(func() { _ = w.write(hosts[rand.N(len(hosts))], w.shards[rand.N(len(w.shards))]) })
			}
		}
	})
	return func() { cancel(); clients.Wait() }
}

// unrest says why the running hosts are not as they should be. It does not use the placement.
func (w *world) unrest() error {
	zoneOf, zones := map[raft.ServerID]string{}, map[string]bool{}
	for _, m := range w.running() {
		if last := m.fleet().lastReconcile.Load(); len(last.pendingByGroup) > 0 || !last.hasStableHosts {
			return fmt.Errorf("%s is not at rest: %v", m.id, last.pendingByGroup)
		}
		if !m.fleet().localDirectory().recordOfHost(m.id).Retired {
			zoneOf[m.id], zones[m.zone] = m.zone, true
		}
	}
	for _, shard := range w.shards {
		err := w.onLeader(shard, func(n *raftnode.Node) error {
			s, used := n.Status(), map[string]bool{}
			for _, m := range s.Members {
				used[zoneOf[m.ID]] = true
			}
			if with, _ := w.holders(shard); len(with) != 3 || len(s.Members) != 3 || countVoters(s) != 3 || used[""] || len(used) != len(zones) {
				return fmt.Errorf("%d hosts store it, and its members are %v", len(with), s.Members)
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("%s: %w", shard, err)
		}
	}
	return nil
}

// settle waits until the fleet has been at rest for two passes.
func (w *world) settle() {
	w.Helper()
	w.await(func() (err error) {
		for i := 0; i < 4 && err == nil; i++ {
			time.Sleep(2 * time.Second)
			err = w.unrest()
		}
		return err
	})
}

// verify checks that movement ends, and that every host leads to every acknowledged write.
func (w *world) verify() {
	w.Helper()
	w.settle()
	before := w.count("change") + w.count("erase")
	time.Sleep(deadAfter + 30*time.Second)
	if steps := w.count("change") + w.count("erase") - before; steps > 0 {
		w.Errorf("a fleet at rest has taken %d steps", steps)
	}
	w.await(func() error {
		if report := w.running()[0].fleet().Report(w.Context()); !report.IsAtRest() {
			return fmt.Errorf("the report on a fleet at rest is %+v", report)
		}
		return nil
	})
	for _, shard := range w.shards {
		for _, m := range w.running() {
			var r *raftstate.Replica[tally]
			w.await(func() (err error) { r, err = w.reach(m, shard); return err })
			state, err := r.Read(w.within(time.Minute))
			w.must(err)
			for _, a := range w.acks.get(shard) {
				if n, _ := state.Counts.Get(a.id); n != 1 {
					w.Fatalf("%s has applied the acknowledged write at %d %d times", shard, a.index, n)
				}
			}
		}
	}
}

// A witness reads a host's log, and checks each founding and each erasure against all disks.
type witness struct {
	*world
	host  *machine
	group string
}

// Enabled accepts debug messages, because a host otherwise only counts repeated ones.
func (witness) Enabled(context.Context, slog.Level) bool { return true }
func (w witness) WithGroup(string) slog.Handler          { return w }

func (w witness) WithAttrs(attrs []slog.Attr) slog.Handler {
	if i := slices.IndexFunc(attrs, func(a slog.Attr) bool { return a.Key == "group" }); i >= 0 {
		w.group = attrs[i].Value.String()
	}
	return w
}

func (w witness) Handle(_ context.Context, r slog.Record) error {
	value := func(key string) string {
		for a := range r.Attrs {
			if a.Key == key {
				return a.Value.String()
			}
		}
		return ""
	}
	switch r.Message {
	case "updating configuration":
		w.note("change", w.host.id, w.group, value("command"), value("server-id"))
		select {
		case w.changes <- []raft.ServerID{w.host.id, raft.ServerID(value("server-id"))}[rand.N(2)]:
		default:
		}
	case "founding a group":
		w.note("found", w.host.id, value("group"))
		if others := w.copiesOf(value("group")); len(others) > 0 {
			w.Errorf("%s founds %s, which %s has", w.host.id, value("group"), others[0].ID)
		}
	case "erasing a replica":
		w.note("erase", w.host.id, value("group"), value("reason"))
		if value("reason") == "it has moved" {
			w.checkOthersHave(value("group"))
		}
	}
	return nil
}

func (w witness) checkOthersHave(shard string) {
	var index uint64
	for _, a := range w.acks.get(shard) {
		index = max(index, a.index)
	}
	if !slices.ContainsFunc(w.copiesOf(shard), func(s raft.Status) bool { return s.ID != w.host.id && s.LastIndex >= index }) {
		w.Errorf("%s erases the last copy of %s", w.host.id, shard)
	}
}
