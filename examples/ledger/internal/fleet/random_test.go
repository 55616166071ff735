package fleet

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
)

var histories = flag.Uint64("histories", 1, "the number of random histories; a seed fixes the dice, but not the scheduling")

func TestRandomHistories(t *testing.T) {
	needSlow(t)
	for seed := range *histories {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			inEmptyWorld(t, 5+rng.IntN(4), 4, func(w *world) {
				n := &nemesis{world: w, rng: rng, repairAt: map[*machine]time.Time{}}
				stop := w.load()
				defer stop()
				w.must(w.seed().bootstrapDirectory(w.Context()))
				time.Sleep(15 * time.Second)
				n.saveDirectory() // This backup has no shard.
				n.callInit()      // The faults begin during the founding.
				for range 30 {
					n.strike(n.nextVictim())
				}
				n.finish()
				stop()
				w.verify()
				counts := map[string]int{}
				for _, event := range []string{"kill", "absence", "cut", "wipe", "full", "restore", "recover", "found", "erase"} {
					counts[event] = w.count(event)
				}
				w.Log(counts)
			})
		})
	}
}

// A nemesis causes faults, and makes an operator's calls at bad moments.
type nemesis struct {
	*world
	rng      *rand.Rand
	repairAt map[*machine]time.Time
	backups  [][]byte
	retired  raft.ServerID
}

func (n *nemesis) upTo(d time.Duration) time.Duration { return time.Duration(n.rng.Int64N(int64(d))) }

// nextVictim waits for a while. Half of the time it ambushes a party of a change of the members.
func (n *nemesis) nextVictim() *machine {
	all, changes := n.machines(), n.changes
	victim := all[n.rng.IntN(len(all))]
	if n.rng.IntN(2) == 0 {
		changes = nil
	}
	select {
	case <-time.After(n.upTo(30 * time.Second)):
	case id := <-changes:
		time.Sleep(rand.N(30 * time.Millisecond))
		if i := slices.IndexFunc(all, func(m *machine) bool { return m.id == id }); i >= 0 {
			victim = all[i]
		}
	}
	for _, m := range all {
		if time.Now().After(n.repairAt[m]) {
			n.repair(m)
		}
	}
	return victim
}

func (n *nemesis) repair(m *machine) {
	m.isFull.Store(false)
	n.setSide(m.address, 0)
	if m.isUp.Load() && m.fleet().Host.Err() != nil {
		n.kill(m)
	}
	n.start(m)
}

func (n *nemesis) strike(m *machine) {
	lasting := func(d time.Duration) { n.repairAt[m] = time.Now().Add(d) }
	switch dice := n.rng.IntN(100); {
	case !m.isUp.Load():
	case dice < 16:
		n.kill(m)
	case dice < 24:
		n.note("absence", m.id)
		n.kill(m)
		lasting(deadAfter + n.upTo(2*time.Minute))
	case dice < 34:
		n.cut()
	case dice < 42:
		n.note("full", m.id)
		m.isFull.Store(true)
		lasting(n.upTo(2 * time.Minute))
	case dice < 54 && n.mayLose(m):
		n.wipe(m)
	case dice < 57 && m.id != "h3" && n.mayLose(m): // New hosts at all seeds would need an operator.
		n.scrap(m)
		n.add(m.address)
	case dice < 62 && len(n.machines()) < 9:
		n.add("")
	case dice < 74:
		if n.retired == "" || m.fleet().SetRetired(n.within(time.Second), n.retired, false) == nil {
			n.retired = m.id
			n.note("retire", m.id, m.fleet().SetRetired(n.within(time.Second), m.id, true))
		}
	case dice < 82:
		n.callInit()
	case dice < 87:
		n.saveDirectory()
	case dice < 94:
		if len(n.backups) > 0 { // A restore lasts for as long as the disks of a majority are full.
			archive := n.backups[n.rng.IntN(len(n.backups))]
			go func() { n.note("restore", n.restore(n.directory, archive)) }()
			time.Sleep(time.Second)
		}
		n.callInit()
	case dice < 96:
		n.kill(n.machines()...)
	default:
		n.recoverDirectory(m)
	}
}

func (n *nemesis) cut() {
	end, sides := time.Now().Add(n.upTo(90*time.Second)), map[raft.ServerID]int{}
	choices := []int{-1, 1, 0}[:2+n.rng.IntN(2)]
	for _, m := range n.running() {
		sides[m.id], n.repairAt[m] = choices[n.rng.IntN(len(choices))], end
		n.setSide(m.address, sides[m.id])
	}
	n.note("cut", sides)
}

func (n *nemesis) callInit() {
	if f, ctx := n.seed(), n.within(time.Minute); f != nil {
		go func() { n.note("init", f.Init(ctx)) }()
	}
}

func (n *nemesis) saveDirectory() {
	if archive, err := n.backUp(n.directory); err == nil {
		n.backups = append(n.backups, archive)
	}
}

// recoverDirectory continues the directory from any one copy, however old. All others return later.
func (n *nemesis) recoverDirectory(m *machine) {
	own := m.fleet().replicas.get(n.directory).status()
	if !slices.ContainsFunc(n.copiesOf(n.directory), func(s raft.Status) bool { return s.Cluster != own.Cluster }) {
		n.kill(n.machines()...)
		if n.recoverFrom("-group", n.directory, m.dir) == nil {
			n.note("recover", m.id)
			n.start(m)
		}
	}
}

// mayLose reports whether every group keeps a majority without a host's disk, in each list of
// members that may still count.
func (n *nemesis) mayLose(lost *machine) bool {
	for _, group := range append([]string{n.directory}, n.shards...) {
		all := n.copiesOf(group)
		var newest raft.Status
		for _, s := range all {
			if haveDifferentClusterIDs(s, newest) {
				return false // A recovery is under way.
			} else if s.CommitIndex >= newest.CommitIndex {
				newest = s
			}
		}
		for _, s := range all {
			mayCount := s.LastIndex >= newest.CommitIndex || findMember(newest, s.ID).Voter
			if mayCount && !keepsMajority(s, all, lost.id) {
				return false
			}
		}
	}
	return true
}

// keepsMajority reports whether the members in s keep a majority with their copies but the lost
// one. A leader needs a moment to notice a loss. Until then it may still promote the lost member,
// or remove a healthy voter that seems surplus.
func keepsMajority(s raft.Status, copies []raft.Status, lost raft.ServerID) bool {
	left, gone := 0, 0
	for _, m := range s.Members {
		hasCopy := m.ID != lost && slices.ContainsFunc(copies, func(c raft.Status) bool { return c.ID == m.ID })
		switch {
		case hasCopy && m.Voter:
			left++
		case !hasCopy && (m.Voter || m.Staging):
			gone++
		}
	}
	if countVoters(s) > replicasPerShard {
		left--
	}
	return left > gone
}

// finish ends the faults, and repeats the operator's calls that have failed or were rolled back.
func (n *nemesis) finish() {
	n.note("finish")
	for _, m := range n.machines() {
		n.repair(m)
	}
	time.Sleep(time.Minute)
	for _, m := range n.machines() {
		for group, err := range m.fleet().lastReconcile.Load().pendingByGroup {
			if _, ok := errors.AsType[*raftgroups.HalfRemovedError](err); ok { // A kill has ended an erasure on a full disk.
				n.await(func() error { return m.fleet().Discard(n.Context(), group, false) })
			}
		}
	}
	n.await(func() error {
		f := n.seed()
		for _, id := range f.knownHosts(f.localDirectory()) {
			isGone := !slices.ContainsFunc(n.machines(), func(m *machine) bool { return m.id == id })
			if err := f.SetRetired(n.within(10*time.Second), id, isGone || id == n.retired); err != nil {
				return err
			}
		}
		report := f.Report(n.Context())
		if slices.ContainsFunc(report.Hosts, func(h HostReport) bool { return h.State == "silent" }) {
			return fmt.Errorf("a host is neither up nor dead: %+v", report)
		}
		for _, shard := range report.NoCopy { // The faults have kept Init from founding the shard.
			if err := f.Refound(n.within(time.Minute), shard); err != nil {
				return err
			}
		}
		return f.Init(n.within(time.Minute))
	})
}
