package raftgroups

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
)

var nameChecks = need.SizeFlag("names.checks", 5, 20, "how many periodic checks of a host's files run beside changes, in each kind of directory")

// smallFiles is the operating system's file system, with small files for the shared log.
type smallFiles struct{ vfs.OS }

func (smallFiles) SegmentSize() int64 { return 16 << 10 }

// openOnDisk starts a host with one group on the operating system's file system.
func (c *cluster) openOnDisk(dir string, disk vfs.FS, logger slog.Handler) *Host {
	tune := func(_ string, conf *raft.Config) { conf.TrailingLogs = 1 }
	h, err := open(Config{ID: "a", Dir: dir, Stream: c.network.Listen("a"), Logger: slog.New(logger), Tune: tune}, disk)
	must(c, err)
	c.Cleanup(func() { must(c, h.Close(c.Context())) })
	_, err = h.Open("g", new(counter), "a")
	must(c, err)
	return h
}

func TestHostReportsLostFilesUntilTheyAreBack(t *testing.T) {
	need.MovableOpenFiles(t)
	root := t.TempDir()
	virtual(t, func(c *cluster) {
		h := c.openOnDisk(filepath.Join(root, "data"), nil, slog.DiscardHandler)
		expect := func(when string, want bool) {
			c.Helper()
			time.Sleep(time.Minute)
			problems := h.Node("g").Status().Problems
			if slices.ContainsFunc(problems, func(p raft.Problem) bool { return p.Condition == "file_damaged" }) != want {
				c.Errorf("%s: the problems are %v", when, problems)
			}
		}
		expect("at the start", false)
		log, away := layout.SharedLog(filepath.Join(root, "data")), filepath.Join(root, "away")
		must(c, os.Rename(log, away))
		expect("without the directory", true)
		must(c, os.Mkdir(log, 0o700)) // fails if the host has created it
		must(c, os.CopyFS(log, os.DirFS(away)))
		expect("with a copy", true)
		must(c, errors.Join(os.RemoveAll(log), os.Rename(away, log)))
		expect("with the original", false)
	})
}

func TestHostReportsALostSnapshotUntilAStartWouldSucceed(t *testing.T) {
	dir := t.TempDir()
	virtual(t, func(c *cluster) {
		node := c.openOnDisk(dir, nil, slog.DiscardHandler).Node("g")
		expect := func(when string, want bool) {
			c.Helper()
			time.Sleep(groupCheckInterval + time.Second) // all steps fit into the pause before a replacement
			problems := node.Status().Problems
			if slices.ContainsFunc(problems, func(p raft.Problem) bool { return p.Condition == "file_damaged" }) != want {
				c.Errorf("%s: the problems are %v", when, problems)
			}
		}
		expect("without any snapshot", false)
		must(c, node.Apply(nil, 0).Error())
		must(c, node.Snapshot().Error())
		expect("with a snapshot", false)
		states, _ := filepath.Glob(filepath.Join(dir, "groups", "g", "snapshots", "*", "state.bin"))
		data, err := os.ReadFile(states[0])
		must(c, errors.Join(err, os.Remove(states[0])))
		expect("without its state", true)
		data[0]++
		must(c, os.WriteFile(states[0], data, 0o600))
		expect("with a wrong state", true)
		must(c, node.Snapshot().Error())
		expect("with a new snapshot", false)
	})
}

func TestHostRaisesNoFalseAlarm(t *testing.T) {
	// Each function changes the directory of a stopped host, and returns the path for its start.
	for place, move := range map[string]func(dir, other string) (string, error){
		"moved": func(dir, other string) (string, error) { return other, os.Rename(dir, other) },
		"moved by copying": func(dir, other string) (string, error) {
			return other, errors.Join(os.CopyFS(other, os.DirFS(dir)), os.RemoveAll(dir))
		},
		"linked": func(dir, other string) (string, error) {
			log := layout.SharedLog(dir)
			return other, errors.Join(os.Symlink(dir, other), os.Rename(log, other+"log"), os.Symlink(other+"log", log))
		},
	} {
		t.Run(place, func(t *testing.T) {
			if place == "linked" && runtime.GOOS == "windows" {
				t.Skip("links need a privilege")
			}
			virtual(t, func(c *cluster) {
				disk, root := smallFiles{vfs.OS{FilePerm: 0o600, DirPerm: 0o700}}, c.TempDir()
				alarms := logHook(func(r slog.Record) {
					if r.Message == "a file that the next start needs is damaged" {
						c.Error("the host logs a false alarm")
					}
				})
				must(c, c.openOnDisk(filepath.Join(root, "data"), disk, alarms).Close(c.Context()))
				dir, err := move(filepath.Join(root, "data"), filepath.Join(root, "other"))
				must(c, err)
				h, checks := c.openOnDisk(dir, disk, alarms), 0
				for i := range nameChecks() {
					checks += c.checkNamesBeside(h, func() { c.churn(h, i) })
					time.Sleep(layout.WatchInterval)
				}
				if _, err := os.Stat(filepath.Join(layout.SharedLog(dir), "0000000000000001.wal")); err == nil {
					c.Error("the log has never removed a file")
				}
				c.Logf("%d periodic checks, and %d during changes", nameChecks(), checks)
			})
		})
	}
}

// checkNamesBeside checks the names of a host's files while change runs, and returns how often. The
// number is limited, because virtual time stands still during the checks.
func (c *cluster) checkNamesBeside(h *Host, change func()) (checks int) {
	var isOver atomic.Bool
	var checking sync.WaitGroup
	defer checking.Wait()
	defer isOver.Store(true)
	checking.Go(func() {
		for ; checks < 200 && !isOver.Load(); checks++ {
			if err := h.log.CheckNames(); err != nil {
				c.Errorf("a false alarm: %v", err)
			}
		}
	})
	change()
	return
}

// churn fills a file of the log, and then compacts a group, restores it, or adds and removes one.
func (c *cluster) churn(h *Host, round int) {
	node := h.Node("g")
	for range 4 {
		_, _, err := node.Propose(c.Context(), make([]byte, 4<<10))
		must(c, err)
	}
	switch round % 3 {
	case 0:
		must(c, node.Snapshot().Error())
	case 1:
		var backup bytes.Buffer
		must(c, errors.Join(node.Backup(c.Context(), &backup), node.RestoreBackup(c.Context(), &backup)))
	default:
		other, err := h.Open("other", new(counter), "a")
		must(c, err)
		_, _, err = other.Propose(c.Context(), make([]byte, 8<<10))
		must(c, errors.Join(err, other.Shutdown(c.Context()), h.Remove("other")))
	}
}

func TestRelativeDirOutlastsAChangeOfTheWorkingDirectory(t *testing.T) {
	home, other := t.TempDir(), t.TempDir()
	t.Chdir(home)
	virtual(t, func(c *cluster) {
		h := c.openOnDisk("data", nil, slog.DiscardHandler)
		must(c, os.Chdir(other))
		node, err := h.Open("later", new(counter), "a")
		must(c, err)
		_, _, err = node.Propose(c.Context(), nil)
		must(c, errors.Join(err, node.Snapshot().Error()))
		time.Sleep(time.Minute)
		if problems := node.Status().Problems; len(problems) > 0 {
			c.Errorf("the problems are %v", problems)
		}
		must(c, errors.Join(node.Shutdown(c.Context()), h.Remove("later")))
		if _, err := os.Stat(layout.GroupDir(filepath.Join(home, "data"), "later")); err == nil {
			c.Error("the removed group has its directory")
		}
	})
	if strays, err := os.ReadDir(other); err != nil || len(strays) > 0 {
		t.Errorf("the new working directory has %v, %v", strays, err)
	}
}
