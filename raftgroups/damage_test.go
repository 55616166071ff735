package raftgroups

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/wal"
)

// flip finds text in the first segment of a host's log, and flips one bit of it.
func (c *cluster) flip(m *machine, text []byte) {
	f, err := m.drive.OpenReadWrite(wal.SegmentName(layout.SharedLog(c.config.Dir), 1))
	must(c, err)
	content, err := io.ReadAll(f)
	must(c, err)
	_, err = f.WriteAt([]byte{text[0] ^ 1}, int64(bytes.Index(content, text)))
	must(c, errors.Join(err, f.Sync(), f.Close()))
}

func TestDamagedReplicaReturnsByJoin(t *testing.T) {
	virtual(t, func(c *cluster) {
		groups, text := c.found(2, abc...), []byte("acknowledged")
		hit, spared := groups[0], groups[1]
		_, _, err := c.hosts["c"].Node(hit).Propose(c.Context(), text)
		must(c, err)
		// Add a later record, because damage in the last record would keep the whole host from
		// starting.
		c.write("c", time.Minute, spared)
		c.kill("c")
		c.flip(c.hosts["c"], text)
		c.boot("c", c.hosts["c"].drive.Restart())
		c.kill("c")
		m := c.boot("c", c.hosts["c"].drive.Restart())
		c.open("c", spared)
		c.write("c", time.Minute, spared)

		_, openErr := m.Open(hit, new(counter))
		_, joinErr := m.Join(hit, new(counter), "a", "b")
		if !errors.As(openErr, new(*DamagedReplicaError)) || !errors.As(joinErr, new(*DamagedReplicaError)) || !slices.Equal(m.Status().Damaged, []string{hit}) {
			c.Fatalf("Open: %v; Join: %v; %+v", openErr, joinErr, m.Status())
		}
		must(c, m.Remove(hit))
		fsm := new(counter)
		_, err = m.Join(hit, fsm, "a", "b")
		must(c, errors.Join(err, m.WaitJoined(c.Context(), hit)))
		if c.write("c", time.Minute, hit); fsm.Load() != 3 || m.Status().Damaged != nil {
			c.Errorf("%d commands; %+v", fsm.Load(), m.Status())
		}
		must(c, m.log.Damage())
		c.kill("c")
		c.start("c")
		c.write("c", time.Minute, groups...)
		must(c, c.hosts["c"].log.Damage())
	})
}

// Open refuses a group with an entry that was damaged while the host ran, even though the shared
// log's garbage collection has since copied the entry into a record with a valid checksum.
func TestDamageThatWasMovedFailsOpen(t *testing.T) {
	virtual(t, func(c *cluster) {
		m, text := c.bootSmall("a"), []byte("acknowledged")
		groups := c.found(2, "a")
		_, _, err := m.Node(groups[0]).Propose(c.Context(), text)
		must(c, err)
		c.flip(m, text)
		for range 40 {
			must(c, c.propose("a", groups[1], 256<<10))
			time.Sleep(time.Second)
		}
		c.kill("a")
		if _, err := m.drive.Open(wal.SegmentName(layout.SharedLog(c.config.Dir), 1)); err == nil {
			c.Fatal("the first file was not cleaned")
		}
		m = c.boot("a", m.drive.Restart())
		if _, err := m.Open(groups[0], new(counter)); !errors.As(err, new(*DamagedReplicaError)) {
			c.Errorf("Open: %v", err)
		}
		must(c, m.Remove(groups[0]))
	})
}
