package raftgroups

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

func (c *cluster) keepTrailing(entries uint64) {
	c.config.Tune = func(_ string, conf *raft.Config) { conf.TrailingLogs = entries }
}

// foundWithSnapshots creates a group on host a alone, with three commands and two snapshots, and
// shuts it down. The log is compacted some time after the snapshots are taken, as on a leader that
// is sending a snapshot.
func (c *cluster) foundWithSnapshots() (group string) {
	group = c.found(1, "a")[0]
	node := c.hosts["a"].Node(group)
	usual := node.ReloadableConfig()
	patient := usual
	patient.TrailingLogs = 100
	must(c, node.ReloadConfig(patient))
	for range 2 {
		c.write("a", time.Second, group)
		must(c, node.Snapshot().Error())
	}
	must(c, node.ReloadConfig(usual))
	time.Sleep(3 * usual.SnapshotInterval)
	must(c, node.Shutdown(c.Context()))
	return group
}

// expectCount opens a group on host a, writes one command, and checks that the FSM has then counted
// want commands.
func (c *cluster) expectCount(want int64, group string, join ...string) {
	c.Helper()
	c.open("a", group, join...)
	if c.write("a", time.Minute, group); c.hosts["a"].fsms[group].Load() != want {
		c.Errorf("the group counts %d commands, not %d", c.hosts["a"].fsms[group].Load(), want)
	}
}

// After a crash at any step of Remove, the replica is either intact or completely deleted.
func TestRemoveIsAtomic(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.keepTrailing(0)
		group, m := c.foundWithSnapshots(), c.hosts["a"]
		var disks []*crashtest.Disk
		m.drive.SetBefore(func(string, string) error {
			disks = append(disks, m.drive.Crashes(crashtest.Limit(3), uint64(len(disks)))...)
			return nil
		})
		must(c, m.Remove(group))
		m.drive.SetBefore(func(string, string) error { return nil })
		whole := 0
		for _, disk := range append(disks, m.drive.Crash(crashtest.Nothing)) {
			c.kill("a")
			if len(c.boot("a", disk).Groups()) > 0 {
				whole++
				c.expectCount(4, group)
			} else if left, _ := disk.ReadDir("/data/groups"); len(left) > 0 {
				c.Fatalf("the log is gone, and %s is left", left[0].Name())
			} else {
				c.expectCount(1, group, "a")
			}
		}
		if whole == 0 || whole > len(disks) {
			c.Errorf("%d of %d replicas were whole", whole, len(disks)+1)
		}
	})
}

// failRemoval calls Remove on host "a", and injects a disk error so that Remove fails before it
// deletes any file. The disk keeps returning errors until the caller clears the returned flag.
func (c *cluster) failRemoval(group string) (fails *atomic.Bool) {
	fails = new(atomic.Bool)
	fails.Store(true)
	c.hosts["a"].drive.SetBefore(func(op, path string) error {
		if fails.Load() && strings.Contains(path, "groups") {
			return syscall.EACCES
		}
		return nil
	})
	if err := c.hosts["a"].Remove(group); !errors.Is(err, syscall.EACCES) {
		c.Fatalf("Remove: %v", err)
	}
	return fails
}

func TestReplicaIsNotStartedAfterAFailedRemove(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.foundWithSnapshots()
		fails := c.failRemoval(group)
		c.kill("a")
		m := c.boot("a", c.hosts["a"].drive)
		if _, err := m.Open(group, new(counter)); !errors.Is(err, syscall.EACCES) {
			c.Fatalf("Open while the files cannot be deleted: %v", err)
		}
		fails.Store(false)
		if _, err := m.Open(group, new(counter)); !errors.Is(err, errNoJoin) || len(m.Groups()) > 0 {
			c.Errorf("Open: %v; the host has %q", err, m.Groups())
		}
	})
}

// An interrupted Remove leaves a tombstone in the replica. An earlier release of this library
// ignores the tombstone and may store more entries in the replica. In that case the tombstone no
// longer applies, and the replica is kept.
func TestTombstoneIsVoidAfterMoreEntries(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.foundWithSnapshots()
		c.failRemoval(group).Store(false)
		must(c, c.hosts["a"].withReplica(group, func(r replica) error {
			last, _ := r.store.LastIndex()
			term, _ := r.number(keyTerm)
			return r.store.StoreLog(&raft.Log{Index: last + 1, Term: term})
		}))
		c.expectCount(5, group)
	})
}

// forgetBase clears both keys that name a replica's base snapshot. The replica then looks as if an
// earlier release of this library had stored it.
func (c *cluster) forgetBase(id, group string) {
	c.clearKey(id, group, keyBase)
	c.clearKey(id, group, keyReceived)
}

func (c *cluster) clearKey(id, group string, key []byte) {
	must(c, c.hosts[id].withReplica(group, func(r replica) error { return r.store.Set(key, nil) }))
}

// losses holds functions that each delete part of a group's directory. In earlier releases of this
// library, an interrupted Remove could do the same damage.
var losses = map[string]func(drive *crashtest.Disk, dir string) error{
	"directory": (*crashtest.Disk).RemoveAll,
	"snapshots": func(drive *crashtest.Disk, dir string) error {
		return errors.Join(drive.RemoveAll(layout.GroupSnapshots(dir)), drive.Mkdir(layout.GroupSnapshots(dir)))
	},
	"newest": func(drive *crashtest.Disk, dir string) error {
		all, err := drive.ReadDir(layout.GroupSnapshots(dir))
		return errors.Join(err, drive.RemoveAll(filepath.Join(layout.GroupSnapshots(dir), all[len(all)-1].Name())))
	},
}

// expectHalfRemoved checks that every attempt to open a partly deleted replica fails, until Remove
// has deleted the rest.
func (c *cluster) expectHalfRemoved(id, group string) {
	c.Helper()
	m := c.hosts[id]
	_, openErr := m.Open(group, new(counter))
	_, joinErr := m.Join(group, new(counter), abc...)
	for _, err := range []error{openErr, joinErr} {
		if !errors.As(err, new(*HalfRemovedError)) {
			c.Fatalf("the start of a half-removed replica: %v", err)
		}
	}
	if must(c, m.Remove(group)); slices.Contains(m.Groups(), group) {
		c.Error("Remove has left the group")
	}
}

func TestHalfRemovedReplica(t *testing.T) {
	for name, test := range map[string]struct {
		trailing   uint64
		loss       string
		isOld      bool // an earlier release has stored the replica
		isComplete bool
	}{
		"empty log, no directory":            {0, "directory", false, false},
		"empty log, no snapshots":            {0, "snapshots", false, false},
		"empty log, older snapshot":          {0, "newest", false, false},
		"empty old log, no directory":        {0, "directory", true, false},
		"empty old log, no snapshots":        {0, "snapshots", true, false},
		"compacted log, no directory":        {1, "directory", true, false},
		"compacted log, no snapshots":        {1, "snapshots", true, false},
		"log that joins the older snapshot":  {1, "newest", true, true},
		"log from the start, no directory":   {100, "directory", true, true},
		"log from the start, older snapshot": {100, "newest", true, true},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				c.keepTrailing(test.trailing)
				group := c.foundWithSnapshots()
				if test.isOld {
					c.forgetBase("a", group)
				}
				// A crash may come before package raft has recorded the base.
				c.clearKey("a", group, keyReceived)
				must(c, losses[test.loss](c.hosts["a"].drive, layout.GroupDir("/data", group)))
				if test.isComplete {
					c.expectCount(4, group)
				} else {
					c.expectHalfRemoved("a", group)
				}
			})
		})
	}
}

// If a replica has lost a snapshot that it received from the leader, Open refuses the replica as
// partly deleted. Installing such a snapshot empties the log regardless of TrailingLogs, so the log
// can't replace the snapshot.
func TestHalfRemovedReplicaThatHadReceivedASnapshot(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.keepTrailing(1)
		group := c.found(1, abc...)[0]
		c.lead("a", group)
		c.kill("c")
		for range 5 {
			c.write("a", time.Second, group)
		}
		time.Sleep(time.Minute)
		must(c, c.hosts["a"].Node(group).Snapshot().Error())
		time.Sleep(time.Second)
		c.start("c")
		c.await("a restore", time.Minute, func() bool { return c.hosts["c"].fsms[group].Load() == 6 })
		time.Sleep(time.Second)
		must(c, c.hosts["c"].Node(group).Shutdown(c.Context()))
		c.clearKey("c", group, keyBase)
		must(c, losses["snapshots"](c.hosts["c"].drive, layout.GroupDir("/data", group)))
		c.expectHalfRemoved("c", group)
		c.join("c", group, abc...)
		must(c, c.waitJoined("c", group, time.Minute))
	})
}

// A replica that never had entries or snapshots is not mistaken for a half-removed one, even if it
// has already voted while founding its group.
func TestReplicaWithoutEntriesIsNotHalfRemoved(t *testing.T) {
	for name, test := range map[string]struct {
		trailing, term uint64
		isOld, hasDir  bool
	}{
		"no directory yet":                {0, 0, true, false},
		"has voted":                       {0, 2, false, true},
		"has voted in an earlier release": {trailingLogs, 2, true, true},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				c.keepTrailing(test.trailing)
				c.start("a")
				m := c.hosts["a"]
				must(c, c.open("a", "g", abc...).Shutdown(c.Context()))
				must(c, m.withReplica("g", func(r replica) error { return r.store.SetUint64(keyTerm, test.term) }))
				if test.isOld {
					c.forgetBase("a", "g")
				}
				if !test.hasDir {
					must(c, m.drive.RemoveAll("/data/groups"))
				}
				c.open("a", "g")
			})
		})
	}
}
