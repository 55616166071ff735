package nodes

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

func version(v uint64) func(*raft.Config) { return func(c *raft.Config) { c.Version = v } }

func (n *node) require(v uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return n.RequireVersion(ctx, v)
}

func (n *node) restartAs(v uint64) {
	n.c.t.Helper()
	n.stop()
	n.conf.Version = v
	n.start()
}

// wantOld checks that err matches both ErrOldVersion and ErrNoEffect, and that it names the server
// id.
func wantOld(t *testing.T, err error, id raft.ServerID) {
	t.Helper()
	if !errors.Is(err, raft.ErrOldVersion) || !errors.Is(err, raft.ErrNoEffect) || !strings.Contains(err.Error(), string(id)) {
		t.Fatalf("got %v, want ErrOldVersion and ErrNoEffect for %s", err, id)
	}
}

func TestVersionIsRequiredOnceAllMembersHaveIt(t *testing.T) {
	bubble(t, options{config: version(2), latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		followers[0].restartAs(1)
		wantOld(t, lead.require(2), followers[0].id)
		wantOld(t, followers[0].require(2), followers[0].id)
		wantOld(t, followers[1].require(2), followers[0].id)
		followers[0].stop()
		wantOld(t, followers[1].require(2), followers[0].id)
		// The older version can start, because the refused RequireVersion calls have stored
		// nothing.
		followers[1].restartAs(1)
		followers[1].restartAs(2)
		followers[0].conf.Version = 2
		followers[0].start()
		if err := followers[1].require(2); err != nil {
			t.Fatal(err)
		}
		for _, n := range c.nodes {
			if s := n.Status(); s.Version != 2 || s.RequiredVersion != 2 {
				t.Errorf("%s has version %d and requires %d", n.id, s.Version, s.RequiredVersion)
			}
			n.stop()
			n.conf.Version = 1
			if err := n.tryStart(); !errors.Is(err, raft.ErrOldVersion) {
				t.Errorf("%s starts as version 1 with %v", n.id, err)
			}
			if err := raft.RecoverCluster(n.conf, n.fsm, n.logs, n.disk, n.snaps, c.net.Join(n.addr), c.configuration()); !errors.Is(err, raft.ErrOldVersion) {
				t.Errorf("%s is recovered as version 1 with %v", n.id, err)
			}
			n.conf.Version = 2
		}
		followers[0].start()
		followers[1].start()
		if err := followers[0].require(2); err != nil {
			t.Errorf("requiring the same version again fails while a member is down: %v", err)
		}
		if allocs := testing.AllocsPerRun(10, func() { _ = followers[0].RequireVersion(context.Background(), 2) }); allocs > 0 {
			t.Errorf("a repeated call makes %v allocations", allocs)
		}
	})
}

func TestOldServerDoesNotJoin(t *testing.T) {
	bubble(t, options{config: version(2)}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		if err := lead.require(2); err != nil {
			t.Fatal(err)
		}
		n := c.add()
		// The server is not running, so its version is unknown.
		wantOld(t, lead.AddVoter(n.id, n.addr, 0, 0).Error(), n.id)
		n.conf.Version = 1
		n.start()
		wantOld(t, lead.AddServer(t.Context(), n.id, n.addr), n.id)
		wantOld(t, lead.AddVoter(n.id, n.addr, 0, 0).Error(), n.id)
		wantOld(t, lead.AddNonvoter(n.id, n.addr, 0, 0).Error(), n.id)
		n.restartAs(2)
		if err := lead.AddServer(t.Context(), n.id, n.addr); err != nil || n.Status().RequiredVersion != 2 {
			t.Errorf("AddServer returns %v, and the new server requires version %d", err, n.Status().RequiredVersion)
		}
	})
}

// A member comes back with an empty disk and a version that is too old. The leader sends it neither
// entries nor a snapshot, and the member would refuse them anyway.
func TestOldMemberGetsNothing(t *testing.T) {
	for name, isCompacted := range map[string]bool{"entries": false, "snapshot": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, options{config: func(c *raft.Config) { c.Version, c.TrailingLogs = 2, 0 }}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				if err := lead.require(2); err != nil {
					t.Fatal(err)
				}
				lead.apply("new")
				old := followers[0]
				old.stop()
				if isCompacted {
					c.must(lead.Snapshot())
				}
				old.wipe()
				old.conf.Version = 1
				time.Sleep(time.Second)
				c.net.Intercept(func(m rafttest.Message) error {
					req, isAppend := m.Request.(*raft.AppendEntriesRequest)
					_, isSnapshot := m.Request.(*raft.InstallSnapshotRequest)
					if m.From == lead.addr && m.To == old.addr && (isSnapshot || isAppend && len(req.Entries) > 0) {
						t.Errorf("the old server is sent %+v", m.Request)
					}
					return nil
				})
				old.start()
				time.Sleep(time.Minute)
				lead.apply("newer")
				req := &raft.AppendEntriesRequest{
					ProtocolVersion: 3, ID: []byte(lead.id), Addr: []byte(lead.addr), Term: lead.CurrentTerm(),
					Entries: []*raft.Log{{Index: 1, Term: 1, Type: raft.LogNoop}}, RequiredVersion: 2,
				}
				err := c.net.Join("elsewhere").AppendEntries(old.id, old.addr, req, new(raft.AppendEntriesResponse))
				if err == nil || !strings.Contains(err.Error(), raft.ErrOldVersion.Error()) || old.LastIndex() > 0 {
					t.Errorf("the old server answers %v, and has the log up to %d", err, old.LastIndex())
				}
				c.net.Intercept(nil)
				c.wait("the old server to say why", func() bool { return old.Status().RequiredVersion == 2 })
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				defer cancel()
				if _, err := old.ReadIndex(ctx); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "until it is upgraded") {
					t.Errorf("ReadIndex on the old server returns %v, want a timeout that asks for an upgrade", err)
				}
				old.restartAs(2)
				c.expect("new", "newer")
			})
		})
	}
}

// hashicorp/raft ignores the version that RequireVersion has stored, and starts anyway. A member
// that has gone back to it gets no entries from the leader. The member itself does not know why, so
// the leader must report the reason.
func TestLeaderNamesMemberThatWentBack(t *testing.T) {
	bubble(t, options{config: version(2)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		if err := lead.require(2); err != nil {
			t.Fatal(err)
		}
		old := followers[0]
		time.Sleep(time.Second) // the pipeline becomes idle
		old.stop()
		if err := old.disk.Set([]byte("RequiredVersion"), []byte{}); err != nil {
			t.Fatal(err)
		}
		old.conf.Version = 0
		old.start()
		c.wait("the leader to say why", func() bool {
			return slices.ContainsFunc(lead.Status().Members, func(m raft.Member) bool {
				return m.ID == old.id && strings.Contains(m.Replication.LastError, raft.ErrOldVersion.Error())
			})
		})
	})
}

// RequireVersion fails after the leader has stored the required version. Members that are
// downgraded after this failure still get entries from the leader.
func TestUnfinishedRequirementStopsNoWrites(t *testing.T) {
	bubble(t, options{config: version(2), latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.net.Intercept(func(m rafttest.Message) error {
			if req, ok := m.Request.(*raft.AppendEntriesRequest); ok && req.ProposedVersion > 0 {
				return errors.New("lost")
			}
			return nil
		})
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if err := lead.RequireVersion(ctx, 2); err == nil || errors.Is(err, raft.ErrNoEffect) {
			t.Fatalf("a call that has stored the version returns %v", err)
		}
		c.net.Intercept(nil)
		for _, n := range followers {
			n.restartAs(1)
		}
		if now := c.leader(); now != lead {
			c.must(now.LeadershipTransferToServer(lead.id, lead.addr))
		}
		c.leaderOf(lead).apply("a")
		c.expect("a")
		if err := lead.require(2); !errors.Is(err, raft.ErrOldVersion) || errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("the next call returns %v", err)
		}
	})
}

// withoutVersionKey is a StableStore that silently drops the required version.
type withoutVersionKey struct{ raft.StableStore }

func (s withoutVersionKey) Set(key, value []byte) error {
	if string(key) == "RequiredVersion" {
		return nil
	}
	return s.StableStore.Set(key, value)
}

func TestServerThatForgetsTheVersionIsTooOld(t *testing.T) {
	bubble(t, options{config: version(2), prepare: func(n *node) {
		if n.id == "n2" {
			n.stable = func(s raft.StableStore) raft.StableStore { return withoutVersionKey{s} }
		}
	}}, func(t *testing.T, c *cluster) {
		for _, n := range c.nodes {
			wantOld(t, n.require(1), "n2")
		}
	})
}

func TestBackupCarriesTheRequiredVersion(t *testing.T) {
	var backup bytes.Buffer
	bubble(t, options{size: 1, config: version(2)}, func(t *testing.T, c *cluster) {
		n := c.leader()
		last := n.LastIndex()
		if err := n.require(2); err != nil || n.LastIndex() != last {
			t.Fatalf("a cluster of one has appended %d entries, and returned %v", n.LastIndex()-last, err)
		}
		n.apply("new")
		if err := n.Backup(t.Context(), &backup); err != nil {
			t.Fatal(err)
		}
	})
	bubble(t, options{config: version(2)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("old")
		err := lead.RestoreBackup(t.Context(), io.LimitReader(bytes.NewReader(backup.Bytes()), int64(backup.Len()-4)))
		if !errors.Is(err, raft.ErrNoEffect) || lead.Status().RequiredVersion != 0 {
			t.Errorf("a damaged backup has raised the version to %d, with %v", lead.Status().RequiredVersion, err)
		}
		followers[0].restartAs(1)
		wantOld(t, lead.RestoreBackup(t.Context(), bytes.NewReader(backup.Bytes())), followers[0].id)
		c.expect("old")
		followers[0].restartAs(2)
		if err := lead.RestoreBackup(t.Context(), bytes.NewReader(backup.Bytes())); err != nil || followers[0].Status().RequiredVersion != 2 {
			t.Fatalf("the restore returns %v, and a follower requires version %d", err, followers[0].Status().RequiredVersion)
		}
		c.expect("new")
	})
}

// A server whose version is too old cannot be added, even by a call that began before
// RequireVersion completed.
func TestOldServerDoesNotJoinByAnEarlierCall(t *testing.T) {
	bubble(t, options{config: version(2)}, func(t *testing.T, c *cluster) {
		lead, old := c.leader(), c.add()
		old.conf.Version = 1
		old.start()
		c.net.Stall(old.addr)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		added := make(chan error, 1)
		go func() { added <- lead.AddServer(ctx, old.id, old.addr) }()
		synctest.Wait()
		if err := lead.require(2); err != nil {
			t.Fatal(err)
		}
		c.net.Resume(old.addr)
		wantOld(t, <-added, old.id)
	})
	bubble(t, options{config: version(2), latency: time.Millisecond, sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, old := c.leader(), c.add()
		old.conf.Version = 1
		old.start()
		lead.apply("a")
		required := make(chan error, 1)
		go func() { required <- lead.require(2) }()
		synctest.Wait()
		// A dummy change, which both RequireVersion and the next AddVoter must wait for.
		lead.AddVoter(lead.id, lead.addr, 0, 0)
		added := lead.AddVoter(old.id, old.addr, 0, 0)
		if err := <-required; err != nil {
			t.Fatal(err)
		}
		wantOld(t, outcome(added), old.id)
	})
}
