package raftgroups

import (
	"fmt"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// loseSnapshots deletes the snapshots of all groups of a host.
func (c *cluster) loseSnapshots(m *machine) {
	for _, t := range m.space.all() {
		must(c, m.drive.RemoveAll(t.snapshots.Dir))
	}
}

// damagedGroups returns how many groups of a host report a damaged file.
func (m *machine) damagedGroups() (count int) {
	for _, t := range m.space.all() {
		if t.damagedFile() != nil {
			count++
		}
	}
	return count
}

func rareChecks(_ string, conf *raft.Config) {
	conf.SnapshotInterval, conf.TrailingLogs = 24*time.Hour, 1
}

func TestIdleGroupsReplaceLostSnapshots(t *testing.T) {
	for name, gone := range map[string][]string{"with a quorum": nil, "without one": {"b", "c"}} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				c.config.Tune = rareChecks
				groups, m := c.found(3, abc...), c.hosts["a"]
				for _, group := range groups {
					must(c, m.Node(group).Snapshot().Error())
				}
				for _, id := range gone {
					c.kill(id)
				}
				c.loseSnapshots(m)
				time.Sleep(5 * time.Minute)
				if count := m.damagedGroups(); count > 0 {
					c.Errorf("%d groups still report damage", count)
				}
				c.kill("a")
				c.start("a") // fails for a group without its snapshot
			})
		})
	}
}

// snapshotLoad counts the snapshots of several groups.
type snapshotLoad struct {
	sync.Mutex
	takes                time.Duration
	begun, running, most int
}

// loadedFSM is a state machine whose snapshots add to a load.
type loadedFSM struct {
	counter
	load *snapshotLoad
}

func (f *loadedFSM) Snapshot() (raft.FSMSnapshot, error) {
	return raft.SnapshotFunc(func(io.Writer) error {
		l := f.load
		l.Lock()
		l.begun, l.running = l.begun+1, l.running+1
		l.most = max(l.most, l.running)
		takes := l.takes
		l.Unlock()
		time.Sleep(takes)
		l.Lock()
		defer l.Unlock()
		l.running--
		return nil
	}), nil
}

func TestGroupsTakeTurnsToReplaceLostSnapshots(t *testing.T) {
	const groups = 20
	for name, tt := range map[string]struct {
		takes time.Duration
		most  int
	}{
		"one at a time":                          {time.Second, 1},
		"slow ones overlap to end in time":       {20 * time.Second, 5},
		"those that hang hold up no other group": {30 * time.Minute, groups},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				c.config.Tune = rareChecks
				c.start("a")
				m, load := c.hosts["a"], new(snapshotLoad)
				for i := range groups {
					node, err := m.Open(fmt.Sprint(i), &loadedFSM{load: load}, "a")
					must(c, err)
					c.write("a", time.Minute, fmt.Sprint(i))
					must(c, node.Snapshot().Error())
				}
				load.begun, load.takes = 0, tt.takes
				c.loseSnapshots(m)
				time.Sleep(5 * time.Minute)
				load.Lock()
				defer load.Unlock()
				if load.begun != groups || load.most > tt.most {
					c.Errorf("%d snapshots have begun, up to %d at a time; want %d and %d", load.begun, load.most, groups, tt.most)
				}
			})
		})
	}
}
