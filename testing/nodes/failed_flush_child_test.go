package nodes

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftwal"
)

// alone is a cluster of one server, which keeps its log in a directory.
type alone struct {
	*raft.Raft
	store fileStore
	fsm   *journal
}

func startAlone(t *testing.T, store fileStore, bootstrap bool) *alone {
	t.Helper()
	conf := crashConfig("s1")
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 50*time.Millisecond, 50*time.Millisecond, 50*time.Millisecond
	addr, trans := raft.NewInmemTransport("s1")
	snaps := raft.NewInmemSnapshotStore()
	if bootstrap {
		servers := raft.Configuration{Servers: []raft.Server{{ID: "s1", Address: addr}}}
		if err := raft.BootstrapCluster(conf, store, store, snaps, trans, servers); err != nil {
			t.Fatal(err)
		}
	}
	a := &alone{store: store, fsm: newJournal("s1")}
	r, err := raft.NewRaft(conf, a.fsm, store, store, snaps, trans)
	if err != nil {
		t.Fatal(err)
	}
	a.Raft = r
	if !<-r.LeaderCh() {
		t.Fatal("the server has not become the leader")
	}
	return a
}

// This test repeats TestFailedFlush on real files. It runs in a child process, in which every flush
// fails from a certain point on. The node stops, whatever the errno is. After a restart the node
// has every acknowledged write, whether or not the unflushed pages have survived.
func TestFailedFlushOfFiles(t *testing.T) {
	need.Slow(t)
	const acked = 20
	for kind, open := range map[string]func(dir string) (fileStore, error){
		"raftboltdb": func(dir string) (fileStore, error) { return raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db")) },
		"raftwal":    func(dir string) (fileStore, error) { return raftwal.Open(filepath.Join(dir, "log")) },
	} {
		for _, number := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.Errno(61)} {
			t.Run(fmt.Sprint(kind, "/", number), func(t *testing.T) {
				dir := crashtest.InChild(t, func(dir string) {
					now := filepath.Join(dir, "now")
					if err := os.Mkdir(now, 0o700); err != nil {
						t.Fatal(err)
					}
					store, err := open(now)
					if err != nil {
						t.Fatal(err)
					}
					n := startAlone(t, store, true)
					for i := range acked {
						if err := n.Apply(fmt.Append(nil, i), 0).Error(); err != nil {
							t.Fatal(err)
						}
					}
					if err := os.CopyFS(filepath.Join(dir, "before"), os.DirFS(now)); err != nil {
						t.Fatal(err)
					}
					crashtest.FailFlushes(t, number)
					if n.Apply([]byte("lost"), 0).Error() == nil {
						t.Error("an entry was acknowledged that is not on the disk")
					}
					<-n.Done()
					if !errors.Is(n.Err(), syscall.EIO) {
						t.Errorf("the node has stopped with %v, want EIO", n.Err())
					}
					_ = store.Close() // a service would also close its store
				})
				for _, lost := range []bool{false, true} {
					now := filepath.Join(dir, fmt.Sprint("lost ", lost))
					if err := os.CopyFS(now, os.DirFS(filepath.Join(dir, "now"))); err != nil {
						t.Fatal(err)
					}
					if lost {
						forgetUnflushed(t, filepath.Join(dir, "before"), now)
					}
					store, err := open(now)
					if err != nil {
						t.Fatal(err)
					}
					n := startAlone(t, store, false)
					if err := errors.Join(n.Barrier(0).Error(), n.Shutdown().Error(), store.Close()); err != nil {
						t.Error(err)
					}
					if got := n.fsm.list(); len(got) < acked || got[acked-1] != fmt.Sprint(acked-1) {
						t.Errorf("pages lost: %v; the FSM has only %q", lost, got)
					}
				}
			})
		}
	}
}

// forgetUnflushed resets the pages of the files in the directory "now" to their contents in the
// earlier copy "before". This simulates a reboot, which loses the changes to pages that never
// reached the disk.
func forgetUnflushed(t *testing.T, before, now string) {
	t.Helper()
	const page = 4096
	err := filepath.WalkDir(before, func(path string, e os.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		name, _ := filepath.Rel(before, path)
		old, err1 := os.ReadFile(path)
		b, err2 := os.ReadFile(filepath.Join(now, name))
		if errors.Is(err2, os.ErrNotExist) {
			return nil
		}
		for at := 0; at < min(len(old), len(b)); at += page {
			end := min(at+page, len(old), len(b))
			if !bytes.Equal(old[at:end], b[at:end]) {
				copy(b[at:end], old[at:end])
			}
		}
		return errors.Join(err1, err2, os.WriteFile(filepath.Join(now, name), b, 0o600))
	})
	if err != nil {
		t.Fatal(err)
	}
}
