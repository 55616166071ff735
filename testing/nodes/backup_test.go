package nodes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// acks collects the commands that were acknowledged.
type acks struct {
	mu       sync.Mutex
	commands []string
}

func (a *acks) add(command string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.commands = append(a.commands, command)
}

func (a *acks) list() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.commands)
}

// A backup contains every command that was acknowledged before the backup began, even if clients
// keep writing. Any server can make the backup. Restoring it brings that state back, both in the
// same cluster and in a new one.
func TestBackup(t *testing.T) {
	var archive bytes.Buffer
	var had []string
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		var acknowledged acks
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := range 200 {
				command := fmt.Sprint("w", i)
				if err := lead.Apply([]byte(command), 0).Error(); err != nil {
					t.Error(err)
				}
				acknowledged.add(command)
			}
		}()
		for _, n := range append(followers, lead) {
			time.Sleep(50 * time.Millisecond)
			had = acknowledged.list()
			archive.Reset()
			if err := n.Backup(t.Context(), &archive); err != nil {
				t.Fatal(err)
			}
		}
		<-done
		lead.apply("later")
		if err := lead.RestoreBackup(t.Context(), bytes.NewReader(archive.Bytes())); err != nil {
			t.Fatal(err)
		}
		got := lead.fsm.list()
		if len(had) == 0 || len(got) <= len(had) || !slices.Equal(got[1:1+len(had)], had) || slices.Contains(got, "later") {
			t.Errorf("the cluster has %q, want at least %q", got, had)
		}
	})
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		if err := lead.RestoreBackup(t.Context(), bytes.NewReader(archive.Bytes())); err != nil {
			t.Fatal(err)
		}
		if got := lead.fsm.list(); len(got) <= len(had) {
			t.Errorf("a new cluster has %q, want at least %q", got, had)
		}
	})
}

// RestoreBackup refuses an archive that has a changed byte or is truncated, and leaves the
// state unchanged.
func TestDamagedBackup(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		lead.apply("a", "b")
		var archive bytes.Buffer
		if err := lead.Backup(t.Context(), &archive); err != nil {
			t.Fatal(err)
		}
		lead.apply("c")
		refused := func(what string, b []byte) {
			t.Helper()
			if err := lead.RestoreBackup(t.Context(), bytes.NewReader(b)); err == nil || !errors.Is(err, raft.ErrNoEffect) {
				t.Errorf("%s: %v", what, err)
			}
		}
		good := archive.Bytes()
		for i := range good {
			refused(fmt.Sprintf("cut off at %d of %d", i, len(good)), good[:i])
			changed := bytes.Clone(good)
			changed[i] ^= 0x55
			refused(fmt.Sprintf("byte %d of %d changed", i, len(good)), changed)
		}
		refused("no archive", []byte("a state that somebody has saved"))
		lead.apply("d")
		c.expect("a", "b", "c", "d")
	})
}

// cancelingWriter cancels a context when it is written to.
type cancelingWriter context.CancelFunc

func (cancel cancelingWriter) Write(p []byte) (int, error) {
	cancel()
	return len(p), nil
}

// Backup reads ahead of its writer. The end of the context must also stop a backup that has read
// the whole state.
func TestBackupEndsWithItsContext(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		lead.apply("a")
		ctx, cancel := context.WithCancel(t.Context())
		if err := lead.Backup(ctx, cancelingWriter(cancel)); !errors.Is(err, context.Canceled) {
			t.Errorf("Backup returned %v, want the error of its context", err)
		}
	})
}

// An intact archive of another service is refused, and the cluster continues with its own state.
func TestBackupOfAnotherService(t *testing.T) {
	var foreign bytes.Buffer
	if err := archive.Write(&foreign, []byte(`{"Version":1,"Size":6}`), strings.NewReader("<html>"), 6); err != nil {
		t.Fatal(err)
	}
	files := func(n *node) {
		var err error
		if n.snaps, err = raft.NewFileSnapshotStore(t.TempDir(), 1, io.Discard); err != nil {
			n.c.t.Fatal(err)
		}
	}
	for _, opts := range []options{{size: 1, prepare: files}, {size: 3}} {
		bubble(t, opts, func(t *testing.T, c *cluster) {
			lead := c.leader()
			lead.apply("a")
			err := lead.RestoreBackup(t.Context(), bytes.NewReader(foreign.Bytes()))
			if !errors.Is(err, raft.ErrNoEffect) || !strings.Contains(err.Error(), "the FSM refused") {
				t.Errorf("RestoreBackup: %v", err)
			}
			if list, err := lead.snaps.List(); err != nil || len(list) != 1 || list[0].Index > lead.LastIndex() {
				t.Errorf("the store has %v, %v", list, err)
			}
			lead.apply("b")
			lead.restart()
			c.leader()
			c.expect("a", "b")
		})
	}
}

// hangingReader returns the end of its content only once it is released.
type hangingReader struct {
	content io.Reader
	end     gate.Gate
}

func (r *hangingReader) Read(p []byte) (int, error) {
	n, err := r.content.Read(p)
	if err == io.EOF {
		r.end.Pass(nil)
	}
	return n, err
}

// The restore goes on if its archive has been read. Otherwise the restore has no effect, even when
// the rest of the archive arrives.
func TestRestoreBackupEndsWithItsContext(t *testing.T) {
	for name, tt := range map[string]struct {
		hanging    func(lead *node, followers []*node, archive *hangingReader) []*gate.Gate
		isRestored bool
	}{
		"the archive": {func(_ *node, _ []*node, r *hangingReader) []*gate.Gate { return []*gate.Gate{&r.end} }, false},
		"the old state's snapshot": {func(lead *node, _ []*node, _ *hangingReader) []*gate.Gate {
			return []*gate.Gate{&lead.fsm.persist}
		}, true},
		"the leader's FSM": {func(lead *node, _ []*node, _ *hangingReader) []*gate.Gate {
			return []*gate.Gate{&lead.fsm.restore}
		}, true},
		"the followers": {func(_ *node, followers []*node, _ *hangingReader) []*gate.Gate {
			return []*gate.Gate{&followers[0].fsm.restore, &followers[1].fsm.restore}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, smallDelays, func(t *testing.T, c *cluster) {
				lead, followers, _ := c.settled()
				content := new(bytes.Buffer)
				if err := lead.Backup(t.Context(), content); err != nil {
					t.Fatal(err)
				}
				lead.apply("b")
				archive := &hangingReader{content: content}
				for _, g := range tt.hanging(lead, followers, archive) {
					g.Hold()
					time.AfterFunc(5*time.Second, g.Release)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				defer cancel()
				began := time.Now()
				err := lead.RestoreBackup(ctx, archive)
				if took := time.Since(began); took > 3*time.Second || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, raft.ErrNoEffect) == tt.isRestored {
					t.Errorf("RestoreBackup returns %v after %v", err, took)
				}
				if time.Sleep(10 * time.Second); tt.isRestored {
					c.expect("a")
				} else {
					c.expect("a", "b")
				}
			})
		})
	}
}
