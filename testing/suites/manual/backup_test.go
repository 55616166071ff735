//go:build linux

package manual

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// This file tests deploy/kv-backup with the real raftctl, and the units that run it.

func TestBackupScript(t *testing.T) {
	t.Parallel()
	bin := t.TempDir()
	_, err := program.Build(t.Context(), filepath.Join("..", "..", "..", "cmd", "raftctl"), filepath.Join(bin, "raftctl"), false)
	must(t, err)
	cluster, wiped := startSource(t, false), startSource(t, false)
	run := func(name string, test func(*testing.T, *shelf)) {
		t.Run(name, func(t *testing.T) { test(t, &shelf{t: t, bin: bin, dir: filepath.Join(t.TempDir(), "my backups")}) })
	}

	run("it keeps the newest, whatever the clock says", func(t *testing.T, s *shelf) {
		s.add(cluster, "kv-20990101-031700.snap")
		cluster.grow(1)
		s.add(cluster, "kv-20260101-031700.snap")
		s.add(cluster, "kv-20990102-031700-9.snap")
		s.succeeds("3", cluster.url)
		s.has("kv-20260101-031700.snap", "kv-*-9.snap", "kv-*-10.snap")
		s.succeeds("2", cluster.url)
		s.has("kv-*-10.snap", "kv-*-11.snap")
	})

	run("it neither counts nor deletes other files", func(t *testing.T, s *shelf) {
		anonymous := startSource(t, true)
		s.add(wiped, "kv-20260101-031700.snap")
		s.add(anonymous, "kv-20260102-031700.snap")
		s.add(cluster, "kv-before-upgrade.snap")
		s.add(cluster, "kv-20260103-031700-1.snap")
		s.add(cluster, "kv-20260104-031700-2.snap")
		must(t, os.Truncate(s.add(cluster, "kv-20260105-031700-3.snap"), 1000))
		must(t, os.Symlink("kv-before-upgrade.snap", filepath.Join(s.dir, "kv-20260106-031700-4.snap")))
		s.add(cluster, "raftctl-1.part")
		others := []string{"kv-20260101-031700.snap", "kv-20260102-031700.snap", "kv-before-upgrade.snap", "kv-*-3.snap", "kv-*-4.snap", "raftctl-1.part"}
		s.succeeds("2", cluster.url)
		s.has(append(others, "kv-*-2.snap", "kv-*-5.snap")...)
		s.succeeds("1", anonymous.url)
		s.has(append(others, "kv-*-2.snap", "kv-*-5.snap", "kv-*-6.snap")...)
	})

	run("it tries each server, and deletes nothing after a failure", func(t *testing.T, s *shelf) {
		dead := httptest.NewServer(nil)
		dead.Close()
		full := cluster.serve(func(w http.ResponseWriter) {
			http.Error(w, "write /var/lib/kv/snapshots/state.bin: no space left on device", http.StatusServiceUnavailable)
		})
		garbled := cluster.serve(func(w http.ResponseWriter) { fmt.Fprint(w, "no archive") })
		old := s.addNights(cluster, 3)
		s.fails("no server has delivered a backup", "1", dead.URL, full, garbled)
		s.fails("no backup was taken", "1", wiped.url, cluster.url)
		for _, keep := range []string{"", "0", "-1", "two"} {
			s.fails("KEEP is", keep, cluster.url)
		}
		s.fails("usage", "1")
		s.has(old...)
		s.succeeds("1", dead.URL, full, garbled, cluster.url)
		s.has("kv-*-4.snap")
	})

	run("a second run at the same time fails", func(t *testing.T, s *shelf) {
		s.addNights(cluster, 1)
		second := make(chan string, 1)
		s.succeeds("1", cluster.serve(func(w http.ResponseWriter) {
			out, _ := s.run("1", cluster.url)
			second <- out
			_ = cluster.node.Backup(t.Context(), w) // the first run reports a failure
		}))
		if out := <-second; !strings.Contains(out, "another kv-backup") {
			t.Errorf("the second run says:\n%s", out)
		}
		s.has("kv-*-2.snap")
	})

	run("on a full disk it deletes parts, and then the oldest", func(t *testing.T, s *shelf) {
		fill := s.useTmpfs()
		old := s.addNights(cluster, 5)
		s.add(cluster, "raftctl-1.part")
		s.add(cluster, "raftctl-2.part")
		fill()
		s.succeeds("9", cluster.url)
		s.has(append(old, "kv-*-6.snap")...)
		s.succeeds("9", cluster.url)
		s.has(append(old[1:], "kv-*-6.snap", "kv-*-7.snap")...)
	})

	run("on a full disk the two newest whole backups stay", func(t *testing.T, s *shelf) {
		fill := s.useTmpfs()
		old := s.addNights(cluster, 4)
		must(t, os.Truncate(filepath.Join(s.dir, old[3]), 1000))
		fill()
		s.fails("is full", "1", cluster.url) // raftctl leaves a quarter free, so the room of one backup is too little
		s.has(old[1:]...)
	})

	run("it keeps the highest number and the latest log entry", func(t *testing.T, s *shelf) {
		for _, name := range []string{"kv-20260101-031700-41.snap", "kv-20260102-031700-42.snap", "kv-20260601-031700-1.snap"} {
			cluster.grow(1)
			s.add(cluster, name)
		}
		s.succeeds("2", cluster.url)
		s.has("kv-*-1.snap", "kv-*-42.snap", "kv-*-43.snap")
	})

	run("a backup that can't fit costs only one other", func(t *testing.T, s *shelf) {
		fill, growing := s.useTmpfs(), startSource(t, false)
		old := s.addNights(growing, 5)
		fill()
		growing.grow(2 << 20)
		s.fails("is full", "5", growing.url)
		s.has(old[1:]...)
	})

	run("on a full disk a wiped cluster deletes none of the old one", func(t *testing.T, s *shelf) {
		fill := s.useTmpfs()
		old := s.addNights(cluster, 5)
		fill()
		s.fails("is full", "1", wiped.url)
		s.has(old...)
	})
}

// source is a cluster of one server, from which the script takes backups.
type source struct {
	t     *testing.T
	node  *raftnode.Node
	admin http.Handler
	url   string
}

func startSource(t *testing.T, withoutID bool) *source {
	conf, short := raft.DefaultConfig(), 50*time.Millisecond
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout, conf.ClusterIDDisabled = short, short, short, withoutID
	node, err := raftnode.Open(raftnode.Config{ID: "n1", Dir: t.TempDir(), Advertise: child.FreeAddrs(t, 1)[0], Raft: conf,
		Logger: slog.New(slog.DiscardHandler)}, new(rafttest.MockFSM))
	must(t, err)
	t.Cleanup(func() { must(t, node.Shutdown(context.Background())) })
	s := &source{t: t, node: node, admin: &raftadmin.Handler{Raft: node.Raft, Authorize: func(*http.Request) error { return nil }}}
	s.url = s.serve(nil)
	s.grow(100 << 10)
	return s
}

// grow adds that many bytes to the state. They can't be compressed.
func (s *source) grow(size int) {
	command := make([]byte, size)
	rand.Read(command)
	_, _, err := s.node.Propose(s.t.Context(), command)
	must(s.t, err)
}

// serve returns the URL of an admin handler. Unless backup is nil, it answers the requests for a
// backup.
func (s *source) serve(backup func(http.ResponseWriter)) string {
	mux := http.NewServeMux()
	mux.Handle("/raft/", s.admin)
	if backup != nil {
		mux.HandleFunc("/raft/backup", func(w http.ResponseWriter, _ *http.Request) { backup(w) })
	}
	server := httptest.NewServer(mux)
	s.t.Cleanup(server.Close)
	return server.URL + "/raft/"
}

// shelf is a directory of backups.
type shelf struct {
	t        *testing.T
	bin, dir string
}

// useTmpfs moves the empty shelf to a small disk, and returns a function that fills the disk.
func (s *shelf) useTmpfs() (fill func()) {
	const size = 24 << 20
	root, _ := need.Tmpfs(s.t, size, 0)
	s.dir = root + "/backups"
	return func() {
		if err := os.WriteFile(root+"/filler", make([]byte, size), 0o600); !errors.Is(err, syscall.ENOSPC) {
			s.t.Fatalf("the disk is not full: %v", err)
		}
	}
}

func (s *shelf) add(from *source, name string) (path string) {
	must(s.t, os.MkdirAll(s.dir, 0o700))
	f, err := os.Create(filepath.Join(s.dir, name))
	must(s.t, err)
	defer f.Close()
	must(s.t, from.node.Backup(s.t.Context(), f))
	return f.Name()
}

// addNights adds the backups of several nights, and returns their names, the oldest first.
func (s *shelf) addNights(from *source, count int) (names []string) {
	for night := 1; night <= count; night++ {
		names = append(names, filepath.Base(s.add(from, fmt.Sprintf("kv-202601%02d-031700-%[1]d.snap", night))))
	}
	return slices.Clip(names)
}

func (s *shelf) run(args ...string) (output string, err error) {
	cmd := exec.CommandContext(s.t.Context(), filepath.Join(deployDir, "kv-backup"), append([]string{s.dir}, args...)...)
	cmd.Env = []string{"PATH=" + s.bin + ":" + os.Getenv("PATH")}
	out, err := cmd.CombinedOutput()
	s.t.Logf("kv-backup %q: %v\n%s", args, err, out)
	return string(out), err
}

func (s *shelf) succeeds(args ...string) {
	s.t.Helper()
	_, err := s.run(args...)
	must(s.t, err)
}

func (s *shelf) fails(reason string, args ...string) {
	s.t.Helper()
	if out, err := s.run(args...); err == nil || !strings.Contains(out, reason) {
		s.t.Fatalf("want a failure with %q", reason)
	}
}

// has checks that the directory has one file for each pattern, and no other.
func (s *shelf) has(patterns ...string) {
	s.t.Helper()
	all, _ := filepath.Glob(filepath.Join(s.dir, "*")) // all patterns are valid
	for _, pattern := range patterns {
		if found, _ := filepath.Glob(filepath.Join(s.dir, pattern)); len(found) != 1 || len(all) != len(patterns) {
			s.t.Fatalf("the directory has %q, want %q", all, patterns)
		}
	}
}

func TestSystemdAcceptsTheBackupUnits(t *testing.T) {
	need.Tools(t, "systemd-analyze")
	dir, args := t.TempDir(), []string{"verify"}
	for _, name := range []string{"kv-backup.service", "kv-backup.timer"} {
		unit, err := os.ReadFile(filepath.Join(deployDir, name))
		must(t, err)
		args = append(args, filepath.Join(dir, name))
		// The program must exist, although it is not run.
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(strings.Replace(string(unit), "/usr/local/bin/kv-backup", "/bin/true", 1)), 0o644))
	}
	// A misspelled setting causes only a warning.
	if out, err := exec.Command("systemd-analyze", args...).CombinedOutput(); err != nil || strings.Contains(string(out), "kv-backup") {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}
