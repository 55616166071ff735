package nodes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests the shutdown of a node: it is quick, and all pending calls complete (R15).

// allCalls makes every call that returns a future or blocks, and returns their outcomes.
func (n *node) allCalls() map[string]<-chan error {
	outcomes := map[string]<-chan error{}
	blocking := func(name string, call func() error) {
		done := make(chan error, 1)
		outcomes[name] = done
		go func() { done <- call() }()
	}
	call := func(name string, f func() raft.Future) {
		blocking(name, func() error { return f().Error() })
	}
	call("Apply", func() raft.Future { return n.Apply([]byte("x"), 0) })
	call("ApplyLog", func() raft.Future { return n.ApplyLog(raft.Log{Data: []byte("x")}, time.Hour) })
	call("Barrier", func() raft.Future { return n.Barrier(0) })
	call("VerifyLeader", func() raft.Future { return n.VerifyLeader() })
	call("AddVoter", func() raft.Future { return n.AddVoter("v", "v", 0, 0) })
	call("AddNonvoter", func() raft.Future { return n.AddNonvoter("w", "w", 0, time.Hour) })
	call("DemoteVoter", func() raft.Future { return n.DemoteVoter(n.id, 0, 0) })
	call("RemoveServer", func() raft.Future { return n.RemoveServer("v", 0, 0) })
	call("LeadershipTransfer", func() raft.Future { return n.LeadershipTransfer() })
	call("Snapshot", func() raft.Future { return n.Snapshot() })
	call("BootstrapCluster", func() raft.Future { return n.BootstrapCluster(n.c.configuration()) })
	blocking("AddServer", func() error { return n.AddServer(context.Background(), "u", "u") })
	blocking("ReadIndex", func() error { _, err := n.ReadIndex(context.Background()); return err })
	blocking("WaitApplied", func() error { return n.WaitApplied(context.Background(), 1<<60) })
	blocking("Restore", func() error {
		state := encodeJournal()
		return n.Restore(&raft.SnapshotMeta{Version: 1, Size: int64(len(state))}, bytes.NewReader(state), 0)
	})
	return outcomes
}

// Whichever part of a node hangs, Shutdown returns within two seconds, and every call that is under
// way completes by then.
func TestNodeShutdown(t *testing.T) {
	for _, tt := range []struct {
		name  string
		hold  func(c *cluster, n *node)
		names string // the text that Shutdown's error must contain
	}{
		{"nothing", func(*cluster, *node) {}, ""},
		{"stores", func(_ *cluster, n *node) { n.disk.gate.Hold() }, "a write to the stores"},
		{"FSM", func(_ *cluster, n *node) { n.fsm.apply.Hold() }, "a call of the FSM"},
		{"persist", func(_ *cluster, n *node) { n.fsm.persist.Hold() }, "a snapshot being stored"},
		{"peers", func(c *cluster, n *node) { c.isolate(n) }, ""},
		{"peers' disks", func(c *cluster, n *node) {
			for _, o := range c.others(n) {
				o.disk.gate.Hold()
			}
		}, ""},
	} {
		for _, role := range []string{"leader", "follower"} {
			t.Run(tt.name+"/"+role, func(t *testing.T) {
				bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
					lead, followers := c.split()
					lead.fill(10)
					n := lead
					if role == "follower" {
						n = followers[0]
					}
					tt.hold(c, n)
					lead.Apply([]byte("x"), 0)
					n.Snapshot()
					time.Sleep(10 * time.Millisecond)
					outcomes := n.allCalls()
					time.Sleep(10 * time.Millisecond)

					start := time.Now()
					err := n.Shutdown().Error()
					if took := time.Since(start); took > 2*time.Second {
						t.Errorf("Shutdown took %v", took)
					}
					if tt.names == "" && err != nil || tt.names != "" && (err == nil || !strings.Contains(err.Error(), tt.names)) {
						t.Errorf("Shutdown: %v, want %q", err, tt.names)
					}
					if again := n.Shutdown().Error(); (again == nil) != (err == nil) {
						t.Errorf("the second Shutdown: %v", again)
					}
					n.up = false
					synctest.Wait()
					for name, outcome := range outcomes {
						select {
						case <-outcome:
						default:
							t.Errorf("%s is still under way", name)
						}
					}
					if n.State() != raft.Shutdown || n.leader() != "" {
						t.Errorf("%v, leader %q", n, n.leader())
					}
				})
			})
		}
	}
}

// After a shutdown, calls that need the node fail with ErrRaftShutdown, and the getters still
// work.
func TestNodeAfterShutdown(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		n := c.leader()
		n.apply("a")
		last := n.LastIndex()
		n.stop()
		for name, outcome := range n.allCalls() {
			select {
			case err := <-outcome:
				if !errors.Is(err, raft.ErrRaftShutdown) {
					t.Errorf("%s: %v, want %v", name, err, raft.ErrRaftShutdown)
				}
			case <-time.After(time.Minute):
				t.Errorf("%s does not return", name)
			}
		}
		if err := n.ReloadConfig(n.ReloadableConfig()); err != nil {
			t.Errorf("ReloadConfig: %v", err)
		}
		if n.Stats()["state"] != "Shutdown" || n.LastIndex() != last || n.GetConfiguration().Index() != 1 || n.AppliedIndex() != last {
			t.Errorf("%v, last %d, configuration %d", n.Stats(), n.LastIndex(), n.GetConfiguration().Index())
		}
		if err := n.WaitApplied(t.Context(), last); err != nil {
			t.Errorf("WaitApplied for an entry that is already applied: %v", err)
		}
	})
}

// Thousands of futures are pending at a shutdown. Every one completes, and succeeds only if
// its command was applied.
func TestNodeShutdownUnderLoad(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		for range 5 {
			lead := c.leader()
			lead.fsm.applyTime = 100 * time.Microsecond
			applied := len(lead.fsm.list())
			var futures []raft.Future
			stop := make(chan struct{})
			go func() {
				defer close(stop)
				for range 200 {
					for range 10 {
						futures = append(futures, lead.Apply([]byte("x"), 0))
					}
					time.Sleep(100 * time.Microsecond)
				}
			}()
			time.Sleep(11 * time.Millisecond)
			lead.stop()
			<-stop
			succeeded := 0
			for _, f := range futures {
				switch err := outcome(f); err {
				case nil:
					succeeded++
				case raft.ErrLeadershipLost, raft.ErrRaftShutdown, raft.ErrNotLeader:
				default:
					t.Fatalf("outcome %v", err)
				}
			}
			if done := len(lead.fsm.list()) - applied; succeeded > done || succeeded == 0 {
				t.Errorf("%d futures succeeded, %d commands were applied", succeeded, done)
			}
			lead.start()
			c.converge()
		}
	})
}

// Several goroutines may call Shutdown and wait for it at the same time.
func TestNodeShutdownAwaitedTwice(t *testing.T) {
	bubble(t, options{size: 1, sync: 100 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.Apply([]byte("a"), 0)
		c.wait("a write", func() bool { return lead.Stats()["write_age"] != "0" })
		var callers sync.WaitGroup
		for range 2 {
			callers.Go(func() {
				if err := lead.Shutdown().Error(); err != nil {
					t.Error(err)
				}
			})
		}
		callers.Wait()
	})
}

// Done and Err tell a process that its node has ended, and why.
func TestNodeDone(t *testing.T) {
	for _, tt := range []struct {
		name string
		end  func(*cluster, *node)
		want error
	}{
		{"shut down", func(_ *cluster, n *node) { n.Shutdown() }, nil},
		{"removed", func(c *cluster, n *node) { c.must(n.RemoveServer(n.id, 0, 0)) }, raft.ErrRemoved},
		{"a store that failed", func(_ *cluster, n *node) {
			n.disk.fail(syscall.EIO)
			n.Apply([]byte("x"), 0)
		}, syscall.EIO},
	} {
		bubble(t, options{}, func(t *testing.T, c *cluster) {
			lead := c.leader()
			select {
			case <-lead.Done():
				t.Errorf("%s: Done is closed while the node still runs", tt.name)
			default:
			}
			tt.end(c, lead)
			<-lead.Done()
			if err := lead.Err(); !errors.Is(err, tt.want) || err != nil && tt.want == nil {
				t.Errorf("%s: %v, want %v", tt.name, err, tt.want)
			}
			if s := lead.State(); s != raft.Shutdown {
				t.Errorf("%s: %v", tt.name, s)
			}
		})
	}
}

// The main loop is busy with a log line, so it has not seen the shutdown yet.
func TestGettersAgreeOnceShutdownIsCalled(t *testing.T) {
	withStickingLogger(t, "updating configuration", func(t *testing.T, n *node, _ *stickingLogger) {
		go n.AddNonvoter("other", "elsewhere", 0, 0)
		synctest.Wait()
		n.Shutdown()
		if stats := n.Stats(); n.leader() != "" || stats["state"] != "Shutdown" || stats["last_contact"] == "0" {
			t.Errorf("the leader is %q, and Stats are %v", n.leader(), stats)
		}
	})
}

// deafTransport takes a minute to fail each AppendEntries, even after Close.
type deafTransport struct{ raft.Transport }

func (deafTransport) AppendEntries(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest, *raft.AppendEntriesResponse) error {
	time.Sleep(time.Minute)
	return raft.ErrTransportShutdown
}

// leisurelyStore takes a tenth of a second for each write.
type leisurelyStore struct{ raft.LogStore }

func (s leisurelyStore) StoreLogs(entries []*raft.Log) error {
	time.Sleep(100 * time.Millisecond)
	return s.LogStore.StoreLogs(entries)
}

func TestShutdownBlamesNoWriteForASlowRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Hour)
		conf, store, snaps := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		conf.LocalID, conf.Logger = "a", hclog.NewNullLogger()
		_, trans := raft.NewInmemTransport("a")
		members := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b", Suffrage: raft.Nonvoter}}}
		if err := raft.BootstrapCluster(conf, store, store, snaps, trans, members); err != nil {
			t.Fatal(err)
		}
		r, err := raft.NewRaft(conf, new(rafttest.MockFSM), leisurelyStore{store}, store, snaps, deafTransport{trans})
		if err != nil {
			t.Fatal(err)
		}
		<-r.LeaderCh()
		time.Sleep(time.Second)
		r.Apply(nil, 0)
		time.Sleep(10 * time.Millisecond)
		began := time.Now()
		if err := r.Shutdown().Error(); err != nil || time.Since(began) < time.Second {
			t.Errorf("Shutdown returns %v after %v", err, time.Since(began))
		}
	})
}

// A service that only elects a leader needs no FSM. A command stops its node.
func TestNodeWithoutAnFSM(t *testing.T) {
	withoutFSM := func(n *node) { n.user = func(*journal) raft.FSM { return nil } }
	bubble(t, options{size: 1, prepare: withoutFSM}, func(t *testing.T, c *cluster) {
		n := c.leader()
		c.must(n.Barrier(0))
		ofSnapshot, ofCommand := n.Snapshot().Error(), n.Apply(nil, 0).Error()
		<-n.Done()
		for _, err := range []error{ofSnapshot, ofCommand, n.Err()} {
			if !strings.Contains(fmt.Sprint(err), "nil FSM") {
				t.Errorf("the error does not name the nil FSM: %v", err)
			}
		}
	})
}
