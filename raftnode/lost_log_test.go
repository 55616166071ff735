package raftnode

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/raftwal"
)

// openIn starts a server with the default stores.
func openIn(t *testing.T, dir string, join ...string) (*scrubbed, error) {
	_, trans := raft.NewInmemTransport("a")
	node, err := Open(Config{ID: "a", Dir: dir, Join: join, Transport: trans, Logger: slog.New(slog.DiscardHandler)}, noise(100))
	if err == nil {
		t.Cleanup(func() { check(t, node.Shutdown(context.Background())) })
	}
	return &scrubbed{Node: node, t: t, dir: dir}, err
}

func TestLostFilesAreReportedUntilTheyAreBack(t *testing.T) {
	need.MovableOpenFiles(t)
	for _, tt := range []struct {
		about, moved string
		replace      func(name, away string) error
	}{
		{"the whole directory", ".", nil},
		{"the log's directory", "log", nil},
		{"a finished file", "log/0000000000000001.wal", nil},
		{"an empty directory in its place", "log", func(name, _ string) error { return os.Mkdir(name, 0o700) }},
		{"a copy in its place", "log", func(name, away string) error { return os.CopyFS(name, os.DirFS(away)) }},
		{"another finished file", "log/0000000000000001.wal", func(name, _ string) error { return os.WriteFile(name, nil, 0o600) }},
	} {
		t.Run(tt.about, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newScrubbed(t, -1)
				name, away := filepath.Join(s.dir, tt.moved), filepath.Join(t.TempDir(), "away")
				if check(t, os.Rename(name, away)); tt.replace != nil {
					check(t, tt.replace(name, away))
				}
				time.Sleep(time.Minute)
				s.expectDamage(name)
				if _, err := os.Stat(name); tt.replace == nil && err == nil {
					t.Error("the server has created the name again")
				}
				check(t, errors.Join(os.RemoveAll(name), os.Rename(away, name)))
				time.Sleep(time.Minute)
				s.expectDamage("")
			})
		})
	}
}

func TestCopyOfAFinishedFileIsNoLoss(t *testing.T) {
	need.MovableOpenFiles(t)
	synctest.Test(t, func(t *testing.T) {
		s := newScrubbed(t, 0)
		name := s.file(segments, 0)
		content, err := os.ReadFile(name)
		check(t, errors.Join(err, os.WriteFile(name+".copy", content, 0o600), os.Rename(name+".copy", name)))
		time.Sleep(time.Minute)
		s.expectDamage("")
	})
}

// The server is started in a release's directory, by way of a link that a deployment then changes.
func TestRelativeDirOutlastsAChangeOfTheWorkingDirectory(t *testing.T) {
	need.MovableOpenFiles(t)
	home, other, link := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "current")
	need.Symlink(t, home, link)
	t.Chdir(link)
	synctest.Test(t, func(t *testing.T) {
		s, err := openIn(t, "data")
		check(t, errors.Join(err, os.Chdir(other), os.Remove(link), os.Symlink(other, link)))
		s.dir = filepath.Join(home, "data")
		s.write([]byte("x"), 1)
		check(t, s.Snapshot().Error())
		time.Sleep(time.Minute)
		s.expectDamage("")
		if strays, err := os.ReadDir(other); err != nil || len(strays) > 0 {
			t.Errorf("the new working directory has %v, %v", strays, err)
		}
		check(t, os.Remove(s.file(segments, 0)))
		time.Sleep(time.Minute)
		s.expectDamage("is missing")
	})
}

// The next snapshot would go to the old path, and so be parted from the log.
func TestRenamedWorkingDirectoryIsReported(t *testing.T) {
	need.MovableOpenFiles(t)
	before, after := filepath.Join(t.TempDir(), "before"), filepath.Join(t.TempDir(), "after")
	check(t, os.Mkdir(before, 0o700))
	t.Chdir(before)
	synctest.Test(t, func(t *testing.T) {
		s, err := openIn(t, "data")
		check(t, errors.Join(err, os.Rename(before, after)))
		time.Sleep(time.Minute)
		s.expectDamage(filepath.Join("before", "data", "log"))
		check(t, os.Rename(after, before))
	})
}

// If the working directory was entered by a link, ".." leads to the log by way of the link's
// target, and to the snapshots by way of the link. Servers have their files in those places.
func TestDirAboveALinkedWorkingDirectory(t *testing.T) {
	target, link := filepath.Join(t.TempDir(), "release"), filepath.Join(t.TempDir(), "current")
	check(t, os.Mkdir(target, 0o700))
	need.Symlink(t, target, link)
	if t.Chdir(link); runtime.GOOS == "windows" {
		target = link
	}
	_, err := openIn(t, "../data")
	check(t, err)
	for _, dir := range []string{filepath.Join(target, "../data/log"), filepath.Join(link, "../data/snapshots")} {
		_, err := os.Stat(dir)
		check(t, err)
	}
}

// A start may read good bytes from the page cache, so a pass follows it.
func TestStartIsFollowedByAScrub(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScrubbed(t, 1e6*time.Hour)
		check(t, s.Shutdown(t.Context()))
		check(t, s.open())
		s.expectDamage("")
		// The pass begins with the snapshot, and nothing else reads a compacted entry.
		name := s.file(segments, 0)
		check(t, flip("<compacted>")(name))
		time.Sleep(time.Minute)
		s.expectDamage(name)
	})
}

func TestStartWithTheSentinelOfALog(t *testing.T) {
	type change func(dir string) error
	removeLog := func(dir string) error { return os.RemoveAll(filepath.Join(dir, "log")) }
	mountPoint := func(dir string) error { return os.Mkdir(filepath.Join(dir, "log"), 0o700) }
	oldSentinel := func(dir string) error { return os.Truncate(filepath.Join(dir, "log.default"), 0) }
	snapshot := func(dir string) error { return os.Mkdir(filepath.Join(dir, "snapshots", "1-2-3"), 0o700) }
	logWith := func(keys ...string) change {
		return func(dir string) error {
			log, err := raftwal.Open(filepath.Join(dir, "log"))
			check(t, err)
			for _, key := range keys {
				check(t, log.SetUint64([]byte(key), 5))
			}
			return log.Close()
		}
	}
	for _, tt := range []struct {
		about   string
		changes []change
		join    []string
		starts  bool
	}{
		{"intact", nil, nil, true},
		{"intact, of release 6", []change{oldSentinel}, nil, true},
		{"no log", []change{removeLog}, nil, false},
		{"a bare mount point", []change{removeLog, mountPoint}, nil, false},
		{"a bare mount point, of release 6", []change{oldSentinel, removeLog, mountPoint}, nil, false},
		{"an unused log", []change{removeLog, logWith()}, nil, false},
		{"a log with another key", []change{removeLog, logWith("other")}, nil, false},
		{"a log with a term but no ID", []change{removeLog, logWith("CurrentTerm")}, nil, true},
		{"a failed first start of release 6", []change{oldSentinel, removeLog, logWith()}, nil, true},
		{"an unused log beside a snapshot, of release 6", []change{oldSentinel, removeLog, logWith(), snapshot}, nil, false},
		{"with Join", []change{removeLog}, []string{"a", "b"}, true},
		{"with only itself in Join", []change{removeLog, mountPoint}, []string{"a"}, false},
		{"with itself twice in Join", []change{removeLog}, []string{"a", "a"}, false},
		{"no directory", []change{os.RemoveAll}, nil, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			s, err := openIn(t, dir)
			check(t, err)
			check(t, s.Shutdown(t.Context()))
			for _, change := range tt.changes {
				check(t, change(dir))
			}
			before, missing := os.ReadDir(filepath.Join(dir, "log"))
			if _, err = openIn(t, dir, tt.join...); (err == nil) != tt.starts || err != nil && !strings.Contains(err.Error(), "mount the log's volume") {
				t.Errorf("%s: Open returns %v", tt.about, err)
			}
			after, err := os.ReadDir(filepath.Join(dir, "log"))
			if !tt.starts && (len(after) != len(before) || (err == nil) != (missing == nil)) {
				t.Errorf("%s: the refusal has changed the log's directory from %v to %v", tt.about, before, after)
			}
		})
	}
}

func TestSoleServerStartsFromItsSnapshotWithoutTheSentinel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		s, err := openIn(t, dir)
		check(t, err)
		s.write([]byte("x"), 3)
		check(t, s.Snapshot().Error())
		saved := s.LastIndex()
		check(t, errors.Join(s.Shutdown(t.Context()), os.RemoveAll(filepath.Join(dir, "log"))))
		if _, err := openIn(t, dir); err == nil || !strings.Contains(err.Error(), "delete log.default and set Config.ID") {
			t.Fatalf("Open returns %v", err)
		}
		check(t, os.Remove(filepath.Join(dir, "log.default")))
		s, err = openIn(t, dir)
		check(t, err)
		if s.write([]byte("x"), 1); s.LastIndex() <= saved {
			t.Errorf("the log ends at %d, but the snapshot at %d", s.LastIndex(), saved)
		}
	})
}

// The log writes new files into the bare mount point. With compaction, it also removes some there.
func TestFilesFromTheMountPointCompleteTheVolume(t *testing.T) {
	need.MovableOpenFiles(t)
	for _, compacts := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newScrubbed(t, 0)
			log, volume := filepath.Join(s.dir, "log"), filepath.Join(t.TempDir(), "volume")
			check(t, errors.Join(os.Rename(log, volume), os.Mkdir(log, 0o700)))
			if s.write(make([]byte, 10_000), 30); compacts {
				check(t, s.Snapshot().Error())
				s.write([]byte("x"), 1)
			}
			acknowledged := s.LastIndex()
			check(t, s.Shutdown(t.Context()))
			check(t, errors.Join(os.CopyFS(volume, os.DirFS(log)), os.RemoveAll(log), os.Rename(volume, log)))
			check(t, s.open())
			if s.LastIndex() < acknowledged {
				t.Errorf("the log ends at %d, want %d", s.LastIndex(), acknowledged)
			}
			time.Sleep(time.Minute)
			s.expectDamage("")
		})
	}
}

func TestFailedFirstStartLeavesNoSentinel(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(Config{Dir: dir, Listen: "127.0.0.1:99999"}, noise(0)); err == nil {
		t.Fatal("the server listens on an impossible port")
	}
	if _, err := os.Stat(filepath.Join(dir, "log.default")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the sentinel file is written before the ID: %v", err)
	}
}

func TestSentinelIsWrittenOnceThatIsPossible(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		sentinel := filepath.Join(dir, layout.OwnSentinelName)
		obstacle := sentinel + wal.TmpSuffix
		check(t, os.MkdirAll(filepath.Join(obstacle, "inside"), 0o700))
		_, err := openIn(t, dir)
		check(t, errors.Join(err, os.RemoveAll(obstacle)))
		time.Sleep(time.Minute)
		if text, err := os.ReadFile(sentinel); string(text) != sentinelText {
			t.Errorf("the sentinel file has %q: %v", text, err)
		}
	})
}
