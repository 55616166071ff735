package raftstate

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

var discard = slog.New(slog.DiscardHandler)

// A wordFSM is a hand-written state machine that concatenates its commands.
type wordFSM struct{ text []byte }

func (f *wordFSM) Apply(l *raft.Log) any { f.text = append(f.text, l.Data...); return string(f.text) }

func (f *wordFSM) Snapshot() (raft.FSMSnapshot, error) {
	text := bytes.Clone(f.text)
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := w.Write(text); return err }), nil
}

func (f *wordFSM) Restore(r io.ReadCloser) (err error) {
	defer r.Close()
	f.text, err = io.ReadAll(r)
	return err
}

func inDirectory(dir string) raftnode.Config {
	return raftnode.Config{Dir: dir, ID: "a", Transport: rafttest.NewNetwork(1).Join("a"), Logger: discard}
}

func snapshotFiles(t *testing.T, dir string) (names []string) {
	must(t, fs.WalkDir(os.DirFS(filepath.Join(dir, "snapshots")), ".", func(path string, _ fs.DirEntry, err error) error {
		names = append(names, path)
		return err
	}))
	return names
}

// On the directory of another state machine a server stops, and the owner still finds its state.
func TestForeignDirectory(t *testing.T) {
	otherService := string(New[bank]("shop", bankCommands).entryOf(add{1}, envelope{}))
	for _, command := range []string{"word", `["add",{},{}]`, otherService} {
		for snapshots := range 3 {
			rafttest.Synctest(t, func(t *testing.T) {
				dir := t.TempDir()
				runOwner := func(commands, snapshots int) (state any) {
					node, err := raftnode.Open(inDirectory(dir), new(wordFSM))
					must(t, err)
					for i := range commands {
						state, _, err = node.Propose(t.Context(), []byte(command))
						if must(t, err); i < snapshots {
							must(t, node.Snapshot().Error())
						}
					}
					must(t, node.Shutdown(t.Context()))
					return state
				}
				runOwner(2, snapshots)
				files := snapshotFiles(t, dir)

				r, err := bankMachine.Open(inDirectory(dir))
				if err == nil {
					_, errCall := Call(t.Context(), r, add{1})
					matches(t, errCall, []error{raft.ErrRaftShutdown})
					must(t, r.Node.Shutdown(t.Context()))
					err = r.Node.Err()
				}
				mentions(t, err, `not of the service "bank"`)
				same(t, snapshotFiles(t, dir), files)
				same(t, runOwner(1, 0), strings.Repeat(command, 3))
			})
		}
	}
}

func TestBackupOfAnotherService(t *testing.T) {
	var backup bytes.Buffer
	runCluster(t, New[bank]("shop", bankCommands), 1, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, add{100})
		must(t, c.at(0).Node.Backup(c.context(), &backup))
	})
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, add{1})
		err := c.at(c.leader(0)).Node.RestoreBackup(c.context(), &backup)
		mentions(t, err, `not of the service "bank"`, "shop")
		same(t, mustCall(c, 0, add{1}), int64(2))
	})
}

func TestStrayEntryIsIgnored(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		mustCall(c, 0, add{1})
		for _, data := range [][]byte{nil, New[bank]("shop", bankCommands).entryOf(add{100}, envelope{})} {
			response, _, err := c.at(0).Node.Propose(c.context(), data)
			must(t, err)
			mentions(t, response, `not of the service "bank"`)
		}
		same(t, mustCall(c, 0, add{1}), int64(2))
	})
}

func TestOpenUsesTheConfiguredLogger(t *testing.T) {
	for _, configure := range []func(*raftnode.Config, io.Writer){
		func(c *raftnode.Config, w io.Writer) { c.Logger = slog.New(slog.NewTextHandler(w, nil)) },
		func(c *raftnode.Config, w io.Writer) { c.Raft.Logger = hclog.New(&hclog.LoggerOptions{Output: w}) },
		func(c *raftnode.Config, w io.Writer) { c.Raft.LogOutput = w },
	} {
		rafttest.Synctest(t, func(t *testing.T) {
			config, log := inDirectory(t.TempDir()), new(logBuffer)
			config.Logger, config.Raft = nil, raft.DefaultConfig()
			configure(&config, log)
			r, err := bankMachine.Open(config)
			must(t, err)
			_, _ = Call(t.Context(), r, divide{})
			must(t, r.Node.Shutdown(t.Context()))
			mentions(t, log, "panicked in its trial")
		})
	}
}

func TestStartChecksTheVersion(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		_, err := New[bank]("bank", nil, bankCommands).Start(discard, func(f raft.FSM) (*raftnode.Node, error) {
			return raftnode.Open(inDirectory(t.TempDir()), f)
		})
		mentions(t, err, "set raft.Config.Version")
	})
}

// A group with a pending timer has no more goroutines than a hand-written one, and writes nothing.
func TestIdleGroups(t *testing.T) {
	const groups = 20
	goroutines := func(start func(t *testing.T, open func(raft.FSM) (*raftnode.Node, error)) (afterwards func())) (count int) {
		rafttest.Synctest(t, func(t *testing.T) {
			host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: t.TempDir(), Stream: new(rafttest.StreamNetwork).Listen("a"), Logger: discard})
			must(t, err)
			defer host.Close(context.Background())
			for i := range groups {
				defer start(t, func(f raft.FSM) (*raftnode.Node, error) { return host.Open(fmt.Sprint(i), f, host.Address()) })()
			}
			time.Sleep(time.Minute)
			count = runtime.NumGoroutine()
		})
		return count
	}
	plain := goroutines(func(t *testing.T, open func(raft.FSM) (*raftnode.Node, error)) func() {
		_, err := open(new(wordFSM))
		must(t, err)
		return func() {}
	})
	typed := goroutines(func(t *testing.T, open func(raft.FSM) (*raftnode.Node, error)) func() {
		log := new(logBuffer)
		r, err := bankMachine.Start(slog.New(slog.NewTextHandler(log, nil)), open)
		must(t, err)
		_, err = Call(t.Context(), r, plan{Delay: 5 * time.Minute, Fail: fail{"late"}})
		must(t, err)
		last, due := r.Node.LastIndex(), time.Now().Add(5*time.Minute)
		return func() {
			time.Sleep(time.Until(due) + time.Second)
			same(t, r.Node.LastIndex(), last+1)
			mentions(t, log, "late")
		}
	})
	if typed >= plain+groups/2 {
		t.Errorf("%d idle groups have %d goroutines, and hand-written ones have %d", groups, typed, plain)
	}
}

func TestTimerDoesNotKeepAStoppedReplica(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		r, err := bankMachine.Open(inDirectory(t.TempDir()))
		must(t, err)
		_, err = Call(t.Context(), r, plan{Delay: 24 * time.Hour, Add: add{1}})
		must(t, err)
		must(t, r.Node.Shutdown(t.Context()))
		state := weak.Make(r.fsm)
		for range 10 {
			time.Sleep(time.Minute)
			runtime.GC()
		}
		same(t, state.Value() == nil, true)
	})
}

func TestReadIsLinearizableAndPrivate(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		leader := c.leader(0)
		c.network.Cut(c.address(leader), c.address(leader+1))
		mustCall(c, leader, note{"new"})
		time.AfterFunc(100*time.Millisecond, c.network.Heal)
		for range 2 {
			s := c.read(leader + 1)
			same(t, s, bank{Notes: []string{"new"}})
			clear(s.Notes)
			s.Lists.Set("x", nil)
		}
	})
}

func TestWaitEnds(t *testing.T) {
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		never := func(bank) bool { return false }
		_, err := c.at(0).Wait(c.context(), never)
		same(t, err, context.DeadlineExceeded)
		time.AfterFunc(time.Second, func() { c.kill(0) })
		_, err = c.at(0).Wait(c.context(), never)
		same(t, err, raft.ErrRaftShutdown)
	})
}

func TestWaitEndsOnARemovedServer(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		lead := c.leader(0)
		removed := c.at(lead + 1)
		time.AfterFunc(time.Second, func() { must(t, c.at(lead).Node.RemoveServer(removed.Node.Status().ID, 0, 0).Error()) })
		_, err := removed.Wait(c.context(), func(bank) bool { return false })
		matches(t, err, []error{raft.ErrRemoved})
	})
}

// Wait never sees the state of a restore that is not committed.
func TestWaitHidesAnUncommittedRestore(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		leader := c.leader(0)
		mustCall(c, leader, add{1})
		must(t, c.at(leader).Node.Snapshot().Error())
		ctx, seen := c.context(), make(chan int64, 1)
		go func() {
			s, _ := c.at(leader).Wait(ctx, func(s bank) bool { return s.N != 1 })
			seen <- s.N
		}()
		time.Sleep(time.Second)

		backup := emptyFSM(bankMachine)
		backup.call(add{666})
		c.network.Isolate(c.address(leader))
		go c.restore(leader, backup.snapshot())
		time.Sleep(300 * time.Millisecond)
		same(t, c.at(leader).fsm.published.Load().State.N, int64(666))
		mustCall(c, leader+1, add{1})
		c.network.Heal()
		same(t, <-seen, int64(2))
	})
}

// Idle waiters cost nothing, and a stream of writes wakes 5,000 of them only every 100 ms.
func TestManyWatchers(t *testing.T) {
	const watchers, writes = 5000, 500
	runCluster(t, bankMachine, 1, func(t *testing.T, c *cluster[bank]) {
		var waiting sync.WaitGroup
		var looks atomic.Int64
		ctx := c.context()
		for range watchers {
			waiting.Go(func() {
				if _, err := c.at(0).Wait(ctx, func(s bank) bool { looks.Add(1); return s.N == writes }); err != nil {
					t.Error(err)
				}
			})
		}
		time.Sleep(time.Minute)
		same(t, looks.Load(), int64(watchers))
		for range writes {
			mustCall(c, 0, add{1})
			time.Sleep(time.Millisecond)
		}
		if waiting.Wait(); looks.Load() > 10*watchers {
			t.Errorf("%d writes made each watcher look %d times", writes, looks.Load()/watchers)
		}
	})
}
