package nodes

import (
	"errors"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// halving makes the snapshots of a server's FSM lose half of the commands and close their sinks,
// while end is set. The function end then decides how Persist ends.
type halving struct {
	end   atomic.Pointer[func() error]
	calls atomic.Int32
}

type halvingFSM struct {
	*journal
	*halving
}

type halfSnapshot struct {
	commands []string
	end      func() error
}

func (h *halving) wrap(j *journal) raft.FSM { return halvingFSM{j, h} }
func (h *halving) endWith(end func() error) { h.end.Store(&end) }
func failPersist() error                    { return errors.New("the database can't be read") }

func (f halvingFSM) Snapshot() (raft.FSMSnapshot, error) {
	f.calls.Add(1)
	if end := f.end.Load(); end != nil {
		return halfSnapshot{f.list(), *end}, nil
	}
	return f.journal.Snapshot()
}

func (s halfSnapshot) Persist(sink raft.SnapshotSink) error {
	sink.Write(encodeJournal(s.commands[:len(s.commands)/2]...))
	sink.Close()
	return s.end()
}

func (halfSnapshot) Release() {}

func fileSnapshots(t *testing.T, dir string, retain int) raft.SnapshotStore {
	store, err := raft.NewFileSnapshotStore(dir, retain, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	return store
}

var snapshotStores = map[string]func(*testing.T) raft.SnapshotStore{
	"files":  func(t *testing.T) raft.SnapshotStore { return fileSnapshots(t, t.TempDir(), 1) },
	"memory": func(*testing.T) raft.SnapshotStore { return raft.NewInmemSnapshotStore() },
	"custom": func(t *testing.T) raft.SnapshotStore {
		return &customStore{SnapshotStore: fileSnapshots(t, t.TempDir(), 20)}
	},
}

// withHalving runs a test on a sole server that has ten commands in a snapshot, and ten after it.
func withHalving(t *testing.T, store func(*testing.T) raft.SnapshotStore, test func(c *cluster, n *node, h *halving)) {
	bubble(t, options{size: 1, config: trailing(1)}, func(t *testing.T, c *cluster) {
		n, h := c.nodes[0], new(halving)
		n.snaps, n.user = store(t), h.wrap
		n.restart()
		c.leader().fill(10)
		c.must(n.Snapshot())
		n.fill(10)
		test(c, n, h)
	})
}

func (c *cluster) expectCount(n *node, want int) {
	c.t.Helper()
	if c.must(c.leader().Barrier(0)); len(n.fsm.list()) != want {
		c.t.Errorf("%s has %d commands, want %d", n.id, len(n.fsm.list()), want)
	}
}

func TestFailedPersistIsNotRestored(t *testing.T) {
	histories := map[string]func(c *cluster, n *node, h *halving){
		"an error": func(c *cluster, n *node, h *halving) {
			if h.endWith(failPersist); outcome(n.Snapshot()) == nil {
				c.t.Fatal("the snapshot has succeeded")
			}
			n.stop()
		},
		"an error during the shutdown": func(c *cluster, n *node, h *halving) {
			h.endWith(func() error { <-n.Done(); return failPersist() })
			n.Snapshot()
			time.Sleep(time.Second)
			n.stop()
		},
		"a recovery": func(c *cluster, n *node, h *halving) {
			n.stop()
			h.endWith(failPersist)
			others := raft.Configuration{Servers: []raft.Server{{ID: "other", Address: "other"}}}
			fsm := h.wrap(&journal{history: c.history})
			if raft.RecoverCluster(n.conf, fsm, n.logs, n.disk, n.snaps, c.net.Join(n.addr), others) == nil {
				c.t.Fatal("the recovery has succeeded")
			}
		},
		"two recoveries": func(c *cluster, n *node, h *halving) {
			n.stop()
			fails := failPersist
			for _, end := range []*func() error{&fails, nil} {
				h.end.Store(end)
				fsm := h.wrap(&journal{history: c.history})
				if err := raft.RecoverCluster(n.conf, fsm, n.logs, n.disk, n.snaps, c.net.Join(n.addr), c.configuration()); (err == nil) != (end == nil) {
					c.t.Fatalf("the recovery returns %v", err)
				}
			}
		},
	}
	for kind, store := range snapshotStores {
		for name, history := range histories {
			t.Run(kind+"/"+name, func(t *testing.T) {
				withHalving(t, store, func(c *cluster, n *node, h *halving) {
					history(c, n, h)
					h.end.Store(nil)
					n.start()
					c.expectCount(n, 20)
				})
			})
		}
	}
}

// A wrapper hides the sink, and the server is idle, so each failed snapshot ends at the same entry as
// the whole one.
func TestFailedTwinsOfAWrappedStoreAreNotRestored(t *testing.T) {
	failures := map[string]func(c *cluster, n *node, h *halving) error{
		"snapshot": func(_ *cluster, n *node, _ *halving) error {
			defer n.stop()
			return outcome(n.Snapshot())
		},
		"recovery": func(c *cluster, n *node, h *halving) error {
			n.stop()
			return raft.RecoverCluster(n.conf, h.wrap(&journal{history: c.history}), n.logs, n.disk, n.snaps, c.net.Join(n.addr), c.configuration())
		},
	}
	for name, fail := range failures {
		t.Run(name, func(t *testing.T) {
			withHalving(t, snapshotStores["custom"], func(c *cluster, n *node, h *halving) {
				for range 2 {
					h.end.Store(nil)
					c.must(n.Snapshot())
					if h.endWith(failPersist); fail(c, n, h) == nil {
						t.Fatal("Persist has succeeded")
					}
					n.start()
					c.expectCount(n, 20)
				}
			})
		})
	}
}

// A panic would end the test's process. Goexit unwinds Persist in the same way.
func TestPersistThatNeverReturnsIsRecorded(t *testing.T) {
	withHalving(t, snapshotStores["custom"], func(c *cluster, n *node, h *halving) {
		h.endWith(func() error { runtime.Goexit(); return nil })
		if err := outcome(n.Snapshot()); err == nil || err == errPending {
			t.Fatalf("Snapshot returns %v", err)
		}
		if record, _ := n.disk.Get([]byte("UnrestoredSnapshot")); !strings.Contains(string(record), "\nfailed ") {
			t.Errorf("the StableStore has %q", record)
		}
	})
}

// The server is killed after Persist has closed its sink. The next start does without the snapshot,
// and soon replaces it.
func TestCrashBetweenCloseAndTheEndOfPersist(t *testing.T) {
	dir, image := t.TempDir(), t.TempDir()
	withHalving(t, func(t *testing.T) raft.SnapshotStore { return fileSnapshots(t, dir, 2) }, func(c *cluster, n *node, h *halving) {
		h.endWith(func() error { return errors.Join(os.CopyFS(image, os.DirFS(dir)), failPersist()) })
		outcome(n.Snapshot())
		n.stop()
		h.end.Store(nil)
		n.snaps = fileSnapshots(t, image, 2)
		before, _ := n.snaps.List()
		n.start()
		c.expectCount(n, 20)
		time.Sleep(10 * time.Second)
		after, _ := n.snaps.List()
		if len(before) != 2 || len(after) != 2 || after[0].Index <= before[0].Index || after[1].ID != before[1].ID {
			t.Errorf("the store had %+v, and has %+v; want the newest one replaced", before, after)
		}
	})
}

func TestUnfinishedSnapshotIsNotSent(t *testing.T) {
	for kind, store := range snapshotStores {
		t.Run(kind, func(t *testing.T) {
			withHalving(t, store, func(c *cluster, lead *node, h *halving) {
				h.endWith(func() error { time.Sleep(5 * time.Second); return failPersist() })
				failed := lead.Snapshot()
				for _, when := range []string{"during Persist", "after Persist"} {
					late := c.add()
					late.start()
					c.must(lead.AddNonvoter(late.id, late.addr, 0, 0))
					if time.Sleep(time.Second); !slices.Equal(late.fsm.list(), lead.fsm.list()) {
						t.Errorf("a server that has joined %s has %d of 20 commands", when, len(late.fsm.list()))
					}
					outcome(failed)
				}
				h.end.Store(nil)
				time.Sleep(10 * time.Second)
			})
		})
	}
}

// A custom store has removed its only whole snapshot for a failed one.
func TestFailedSnapshotOfACustomStoreIsReplaced(t *testing.T) {
	retainsOne := func(*testing.T) raft.SnapshotStore { return &customStore{SnapshotStore: raft.NewInmemSnapshotStore()} }
	t.Run("with growing pauses", func(t *testing.T) {
		withHalving(t, retainsOne, func(c *cluster, n *node, h *halving) {
			h.endWith(failPersist)
			h.calls.Store(0)
			outcome(n.Snapshot())
			if time.Sleep(time.Minute); h.calls.Load() != 6 {
				t.Errorf("%d snapshots were tried in a minute, want 6", h.calls.Load())
			}
			h.end.Store(nil)
			if time.Sleep(time.Hour); h.calls.Load() != 7 {
				t.Errorf("%d snapshots were tried, want 7", h.calls.Load())
			}
			n.restart()
			c.expectCount(n, 20)
		})
	})
	t.Run("too late, with a state on disk", func(t *testing.T) {
		withHalving(t, retainsOne, func(c *cluster, n *node, h *halving) {
			h.endWith(failPersist)
			outcome(n.Snapshot())
			n.stop()
			n.keepState()
			if err := raft.RecoverCluster(n.conf, keptJournal{n.fsm}, n.logs, n.disk, n.snaps, c.net.Join(n.addr), c.configuration()); err != nil {
				t.Fatal(err)
			}
			n.start()
			c.expectCount(n, 20)
		})
	})
	t.Run("too late", func(t *testing.T) {
		withHalving(t, retainsOne, func(c *cluster, n *node, h *halving) {
			h.endWith(failPersist)
			outcome(n.Snapshot())
			n.stop()
			h.end.Store(nil)
			if err := n.tryStart(); err == nil || !strings.Contains(err.Error(), "RecoverCluster") {
				t.Fatalf("the start returns %v, want a refusal with a way out", err)
			}
			two := members(n, &node{id: "other", addr: "elsewhere"})
			if err := raft.RecoverCluster(n.conf, new(journal), n.logs, n.disk, n.snaps, c.net.Join(n.addr), two); err == nil || !strings.Contains(err.Error(), "only member") {
				t.Fatalf("a recovery with another member returns %v, want a refusal with a way out", err)
			}
			conf, said := *n.conf, new(strings.Builder)
			conf.Logger, conf.LogOutput = nil, said
			err := raft.RecoverCluster(&conf, &journal{history: c.history}, n.logs, n.disk, n.snaps, c.net.Join(n.addr), c.configuration())
			if err != nil || !strings.Contains(said.String(), "may lack data") {
				t.Fatalf("the recovery returns %v, and logs %q", err, said)
			}
			n.start()
			c.expectCount(n, 10)
		})
	})
}
