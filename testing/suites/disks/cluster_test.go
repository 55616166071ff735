package disks

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// The disks of three servers fail in turn, and in the end all lose power at once. A failing disk
// stops at most its own server, which rejoins once the disk works. No acknowledged command is
// lost.
func TestCluster(t *testing.T) {
	runHistories(t, *clusters, func(t *testing.T, kind, system string, seed uint64, sum *tally) {
		c := newCluster(t, kind, system, seed, sum)
		for round := range 6 {
			victim, second, third := c.servers[round%3], c.servers[(round+1)%3], c.servers[(round+2)%3]
			if round%2 == 0 {
				c.failBesideMajority(victim, second)
			} else {
				c.failWithinMajority(victim, second, third)
			}
			c.check(c.servers...)
		}
		c.cutPower(c.servers...)
		c.restart(c.servers...)
		c.check(c.servers...)

		sum.Acknowledged += len(c.acknowledged)
		for _, s := range c.servers {
			sum.FailedCalls += s.diskState().Failures
		}
	})
}

// writesPerFault is the number of commands that are proposed while a disk fails.
const writesPerFault = 25

// failBesideMajority breaks the victim's disk while both other servers run. Those two servers must
// keep committing commands.
func (c *cluster) failBesideMajority(victim, other *server) {
	c.breakDisk(victim)
	for range writesPerFault {
		c.await("a write beside a failing disk", func() error { return c.write(other) })
	}
	victim.end(c.rng, c.sum)
	c.restart(victim)
}

// failWithinMajority breaks the disk of the server victim while the server absent is down, so that
// every commit depends on the broken disk. It then stops the server partner and starts absent. At
// that point victim is the only running server that has the new entries, so the check fails if
// victim has lost an acknowledged entry.
func (c *cluster) failWithinMajority(victim, partner, absent *server) {
	c.cutPower(absent)
	c.await("a write to two servers", func() error { return c.write(partner) })
	c.breakDisk(victim)
	for range writesPerFault {
		if c.write(partner) != nil {
			break
		}
	}
	victim.end(c.rng, c.sum)
	c.cutPower(partner)
	c.restart(victim, absent)
	c.check(victim, absent)
	c.restart(partner)
}

// A cluster is three servers, and a client's record of the commands that it has proposed.
type cluster struct {
	t       *testing.T
	rng     *rand.Rand
	sum     *tally
	servers []*server

	proposed     uint64   // the number of the last command
	acknowledged []uint64 // the commands that must never be lost

	// applied holds the applied commands at the last check; later checks must find them as a
	// prefix.
	applied []uint64
}

// A server is a machine that runs a node.
type server struct {
	*machine
	member Member
}

func newCluster(t *testing.T, kind, system string, seed uint64, sum *tally) *cluster {
	c := &cluster{t: t, rng: rand.New(rand.NewPCG(seed, 0)), sum: sum}
	var all []raft.Server
	for _, id := range []raft.ServerID{"a", "b", "c"} {
		all = append(all, raft.Server{ID: id, Address: raft.ServerAddress(filepath.Join(t.TempDir(), "socket"))})
	}
	for _, self := range all {
		m := newMachine(t, system, c.rng.Uint64())
		where := Where{Kind: kind, Dir: m.dir}
		must(t, m.start().call("Start", Member{Where: where, Self: self, Bootstrap: all}, nil))
		c.servers = append(c.servers, &server{m, Member{Where: where, Self: self}})
	}
	c.check(c.servers...)
	return c
}

func (c *cluster) breakDisk(s *server) {
	s.tellDisk("Break")
	if c.rng.IntN(3) == 0 {
		s.cutPowerAfter(1 + c.rng.IntN(100))
	}
}

// cutPower cuts the power of servers and boots their machines again, without starting their nodes.
func (c *cluster) cutPower(servers ...*server) {
	for _, s := range servers {
		s.tellDisk("CutPower")
	}
	for _, s := range servers {
		s.reboot()
	}
	c.sum.PowerCuts += len(servers)
}

// restart repairs the disks of stopped servers and starts their nodes. It reboots a machine only if
// the file system no longer accepts writes. Without a reboot, the data of failed writes stays in
// the page cache.
func (c *cluster) restart(servers ...*server) {
	c.t.Helper()
	for _, s := range servers {
		s.tellDisk("Repair")
		if !s.canWrite() {
			s.reboot()
		}
		if err := s.start().call("Start", s.member, nil); err != nil {
			c.t.Fatalf("%s does not start on a disk that works: %v", s.member.Self.ID, err)
		}
	}
}

// write proposes a new command at a server.
func (c *cluster) write(s *server) error {
	c.proposed++
	if err := s.process.call("Propose", c.proposed, nil); err != nil {
		c.sum.Refusals++
		return err
	}
	c.acknowledged = append(c.acknowledged, c.proposed)
	return nil
}

// check verifies that the servers have applied all acknowledged commands, in the same order.
func (c *cluster) check(servers ...*server) {
	c.t.Helper()
	for _, s := range servers {
		id := s.member.Self.ID
		var applied []uint64
		c.await(fmt.Sprint("a read at ", id), func() error { return s.process.call("Applied", none{}, &applied) })
		for _, number := range c.acknowledged {
			if !slices.Contains(applied, number) {
				c.t.Fatalf("%s lacks the acknowledged command %d: %d", id, number, applied)
			}
		}
		if len(applied) < len(c.applied) || !slices.Equal(applied[:len(c.applied)], c.applied) {
			c.t.Fatalf("%s has applied %d, which does not continue %d", id, applied, c.applied)
		}
		c.applied = applied
	}
}

// await calls try until it succeeds.
func (c *cluster) await(what string, try func() error) {
	c.t.Helper()
	retry, timeout := time.Tick(50*time.Millisecond), time.After(time.Minute)
	for err := try(); err != nil; err = try() {
		select {
		case <-retry:
		case <-timeout:
			c.t.Fatalf("%s keeps failing: %v", what, err)
		}
	}
}
