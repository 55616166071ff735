package nodes

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file damages the files of a stopped server at random. On its next start the server must
// have every acknowledged write, or refuse to start, or log an error about the loss. It must
// never continue silently with missing or wrong data.

var damages = flag.Int("damages", 30, "how many times the files of each kind of server are damaged at random")

// remedy is the advice that every error about damage must contain.
const remedy = "remove this server from the cluster and add it again empty; only if no other server has the data restore its files from a copy"

type fileStore interface {
	raft.LogStore
	raft.StableStore
	io.Closer
}

func openBoltIn(dir string) (fileStore, error) {
	return raftboltdb.New(raftboltdb.Options{Path: filepath.Join(dir, "raft.db"), NoSync: true})
}

func openWALIn(dir string) (fileStore, error) {
	return raftwal.New(raftwal.Options{Dir: filepath.Join(dir, "wal"), NoSync: true, SegmentSize: 4 << 10})
}

// fileServer is a server whose stores are files.
type fileServer struct {
	*raft.Raft
	store fileStore
	fsm   *rafttest.MockFSM
	said  errorLog
}

// errorLog collects the lines that a server logs at level ERROR.
type errorLog struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *errorLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *errorLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// startFiles starts server i of n on the files in a directory.
func startFiles(open func(string) (fileStore, error), dir string, i, n int, net *rafttest.Network) (s *fileServer, err error) {
	s = &fileServer{fsm: &rafttest.MockFSM{}}
	conf := raft.DefaultConfig()
	conf.LocalID, conf.TrailingLogs = raft.ServerID(fmt.Sprint("n", i)), 5
	conf.Logger = hclog.New(&hclog.LoggerOptions{Output: &s.said, Level: hclog.Error})
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if s.store, err = open(dir); err != nil {
		return nil, err
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(dir, 2, conf.Logger)
	if err != nil {
		return nil, errors.Join(err, s.store.Close())
	}
	trans := net.Join(raft.ServerAddress(conf.LocalID))
	if last, err := s.store.LastIndex(); err == nil && last == 0 && n > 0 {
		var all raft.Configuration
		for i := range n {
			id := fmt.Sprint("n", i)
			all.Servers = append(all.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
		}
		if err := raft.BootstrapCluster(conf, s.store, s.store, snaps, trans, all); err != nil {
			return nil, errors.Join(err, s.store.Close())
		}
	}
	if s.Raft, err = raft.NewRaft(conf, s.fsm, s.store, s.store, snaps, trans); err != nil {
		return nil, errors.Join(err, s.store.Close())
	}
	return s, nil
}

func (s *fileServer) stop(t *testing.T) {
	if err := errors.Join(s.Shutdown().Error(), s.store.Close()); err != nil {
		t.Error(err)
	}
}

// commands returns the commands that the FSM has applied, joined by spaces.
func (s *fileServer) commands() string { return string(bytes.Join(s.fsm.Logs(), []byte(" "))) }

// within reports whether a condition becomes true within d.
func within(d time.Duration, condition func() bool) bool {
	for end := time.Now().Add(d); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			return false
		}
	}
	return true
}

// apply applies a command on the leader, and waits until all servers have it. It returns all
// commands that the leader has applied.
func apply(servers []*fileServer, command string) (commands string, err error) {
	var leader *fileServer
	done := within(time.Minute, func() bool {
		i := slices.IndexFunc(servers, func(s *fileServer) bool { return s.State() == raft.Leader })
		if i >= 0 {
			leader = servers[i]
		}
		return i >= 0 && leader.Apply([]byte(command), 0).Error() == nil
	})
	if !done {
		return "", errors.New("no leader in a minute")
	}
	commands = leader.commands()
	if !within(10*time.Second, func() bool {
		return !slices.ContainsFunc(servers, func(s *fileServer) bool { return s.commands() != commands })
	}) {
		return commands, errors.New("the servers differ")
	}
	return commands, nil
}

// live runs n servers, each in its own subdirectory of dir. They apply some commands, take a
// snapshot and stop.
func live(t *testing.T, open func(string) (fileStore, error), dir string, n int, name string) {
	synctest.Test(t, func(t *testing.T) {
		net := rafttest.NewNetwork(1)
		var servers []*fileServer
		for i := range n {
			s, err := startFiles(open, filepath.Join(dir, fmt.Sprint(i)), i, n, net)
			if err != nil {
				t.Fatal(err)
			}
			servers = append(servers, s)
		}
		for i := range 12 {
			if _, err := apply(servers, fmt.Sprint(name, i)); err != nil {
				t.Fatal(err)
			}
			for _, s := range servers {
				if i == 8 && s.Snapshot().Error() != nil {
					t.Fatal("no snapshot")
				}
			}
		}
		for _, s := range servers {
			s.stop(t)
		}
		time.Sleep(time.Minute) // lets all pending requests finish
	})
}

// filesIn returns the names of the files in a directory.
func filesIn(t *testing.T, dir string) (names []string) {
	err := filepath.WalkDir(dir, func(name string, e fs.DirEntry, err error) error {
		if err == nil && e.Type().IsRegular() && e.Name() != "lock" {
			name, err = filepath.Rel(dir, name)
			names = append(names, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// damageFile deletes, truncates, empties, replaces or corrupts a file, choosing at random. A
// replacement is the file of the same name from another directory. The map others lists those
// directories.
func damageFile(dir, name string, others map[string]string, rng *rand.Rand) (what string, err error) {
	path := filepath.Join(dir, name)
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	used := max(1, len(bytes.TrimRight(b, "\x00")))
	switch k := rng.IntN(9); {
	case k == 0:
		return "deleted", os.Remove(path)
	case k == 1:
		return "cut", os.Truncate(path, rng.Int64N(int64(used)))
	case k == 2:
		what = slices.Sorted(maps.Keys(others))[rng.IntN(len(others))]
		if b, err = os.ReadFile(filepath.Join(others[what], name)); err == nil {
			return what, os.WriteFile(path, b, 0o600)
		}
		b = nil
		fallthrough
	case k == 3 || len(b) == 0:
		return "emptied", os.WriteFile(path, nil, 0o600)
	}
	b[rng.IntN(used)] ^= 1 << rng.IntN(8)
	return "a flipped bit", os.WriteFile(path, b, 0o600)
}

// withoutSums removes the checksums from a Bolt file, so that it looks as if hashicorp/raft
// had written it.
func withoutSums(t *testing.T, path string) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	err = db.Update(func(tx *bbolt.Tx) error {
		entries := map[string][]byte{}
		logs := tx.Bucket([]byte("logs"))
		_ = logs.ForEach(func(key, val []byte) error {
			entries[string(key)] = bytes.Clone(val[:len(val)-5])
			return nil
		})
		for key, val := range entries {
			if err := logs.Put([]byte(key), val); err != nil {
				return err
			}
		}
		return tx.DeleteBucket([]byte("meta"))
	})
	if err := errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
}

// A damaged file may keep its server from running, but must never cause the loss of an acknowledged
// write.
func TestDamagedFiles(t *testing.T) {
	need.Slow(t)
	for _, tt := range []struct {
		name    string
		open    func(string) (fileStore, error)
		hasSums bool
	}{{"raftboltdb", openBoltIn, true}, {"raftboltdb, written by hashicorp", openBoltIn, false}, {"raftwal", openWALIn, true}} {
		for _, n := range []int{1, 3} {
			t.Run(fmt.Sprintf("%s, servers=%d", tt.name, n), func(t *testing.T) {
				dir := t.TempDir()
				older, whole, foreign := filepath.Join(dir, "older"), filepath.Join(dir, "whole"), filepath.Join(dir, "foreign")
				live(t, tt.open, older, n, "a")
				if err := os.CopyFS(whole, os.DirFS(older)); err != nil {
					t.Fatal(err)
				}
				live(t, tt.open, whole, n, "b")
				live(t, tt.open, foreign, n, "c")
				for i := 0; i < n && !tt.hasSums; i++ {
					withoutSums(t, filepath.Join(whole, fmt.Sprint(i), "raft.db"))
				}
				counts := map[string]int{}
				for seed := range max(1, *damages/n) {
					rng := rand.New(rand.NewPCG(uint64(seed), 0))
					now := filepath.Join(dir, "now")
					if err := errors.Join(os.RemoveAll(now), os.CopyFS(now, os.DirFS(whole))); err != nil {
						t.Fatal(err)
					}
					names := filesIn(t, filepath.Join(now, "0"))
					name := names[rng.IntN(len(names))]
					what, err := damageFile(filepath.Join(now, "0"), name,
						map[string]string{"an older copy": filepath.Join(older, "0"), "another cluster's": filepath.Join(foreign, "0")}, rng)
					if err != nil {
						t.Fatal(err)
					}
					isLog := !strings.HasPrefix(name, "snapshots")
					silent := isLog && (what == "an older copy" || what == "another cluster's" || what == "a flipped bit" && !tt.hasSums)
					result, err := resume(t, tt.open, now, n)
					if err != nil && !silent {
						t.Errorf("seed %d, %s of %s: %v", seed, what, name, err)
					}
					counts[what+": "+result]++
				}
				t.Log(counts)
			})
		}
	}
}

// resume restarts the servers after a file of the first server was damaged. It returns a short
// description of the outcome, or an error if data was lost silently.
func resume(t *testing.T, open func(string) (fileStore, error), dir string, n int) (result string, err error) {
	var want []string
	for _, name := range []string{"a", "b"} {
		for i := range 12 {
			want = append(want, fmt.Sprint(name, i))
		}
	}
	synctest.Test(t, func(t *testing.T) {
		net := rafttest.NewNetwork(1)
		var servers []*fileServer
		result = "nothing lost"
		for i := range n {
			s, startErr := startFiles(open, filepath.Join(dir, fmt.Sprint(i)), i, 0, net)
			if startErr == nil {
				servers = append(servers, s)
				continue
			}
			result = "refused"
			if i > 0 || !strings.Contains(startErr.Error(), remedy) {
				err = fmt.Errorf("server %d does not start: %w", i, startErr)
			}
		}
		if len(servers) > 0 {
			said := servers[0].said.String()
			commands, applyErr := apply(servers, "end")
			switch isWhole := applyErr == nil && commands == strings.Join(append(want, "end"), " "); {
			case (strings.Contains(said, remedy) || strings.Contains(said, "keep this server's files")) && (isWhole || n == 1):
				result = "said"
			case !isWhole:
				result = "lost"
				err = errors.Join(err, applyErr, fmt.Errorf("the leader has %q", commands))
			}
		}
		for _, s := range servers {
			s.stop(t)
		}
		time.Sleep(time.Minute) // lets all pending requests finish
	})
	return result, err
}
