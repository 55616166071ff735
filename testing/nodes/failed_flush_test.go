package nodes

import (
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// onDisk is the only server of its cluster. Its log and snapshots are on a simulated disk in
// memory.
type onDisk struct {
	*raft.Raft
	log   *raftwal.Store
	fsm   *journal
	acked []string
}

func startOnDisk(t *testing.T, disk *crashtest.Disk, acked []string) *onDisk {
	t.Helper()
	snaps, err := openSnapshots(disk)
	if err != nil {
		t.Fatal(err)
	}
	log, err := private.OpenLog(disk, "/data/log")
	if err != nil {
		t.Fatal(err)
	}
	s := &onDisk{log: log.(*raftwal.Store), fsm: newJournal("x"), acked: acked}
	conf, trans := crashConfig("x"), rafttest.NewNetwork(1).Join("addr-x")
	config := raft.Configuration{Servers: []raft.Server{{ID: "x", Address: "addr-x"}}}
	if err := raft.BootstrapCluster(conf, s.log, s.log, snaps, trans, config); err != nil && err != raft.ErrCantBootstrap {
		t.Fatal(err)
	}
	if s.Raft, err = raft.NewRaft(conf, s.fsm, s.log, s.log, snaps, trans); err != nil {
		t.Fatal(err)
	}
	await(t, "a leader", func() bool { return s.State() == raft.Leader })
	mustDo(t, s.Barrier(0))
	if got := s.fsm.list(); len(got) < len(acked) || !slices.Equal(got[:len(acked)], acked) {
		t.Fatalf("the server has %q, but %q was acknowledged", got, acked)
	}
	s.acked = s.fsm.list() // the FSM may also have commands whose writes reported an error
	return s
}

// write writes some commands. It returns the first error.
func (s *onDisk) write(count int) error {
	for range count {
		command := fmt.Sprintf("command %d %1000d", len(s.acked), 0)
		if err := outcome(s.Apply([]byte(command), 0)); err != nil {
			return err
		}
		s.acked = append(s.acked, command)
	}
	return nil
}

func (s *onDisk) stop(t *testing.T) {
	t.Helper()
	if err := errors.Join(outcome(s.Shutdown()), s.log.Close()); err != nil {
		t.Fatal(err)
	}
}

// A server's disk fails briefly while the log is flushed, and the server stops, whatever the
// error is. The server is restarted, acknowledges 20 more entries, and its machine is rebooted
// cleanly. Every acknowledged entry must survive.
func TestFailedFlush(t *testing.T) {
	for _, failure := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.ENXIO} {
		// Covers the flushes of entries, of a new segment, and of its directory.
		for after := range 5 {
			t.Run(fmt.Sprintf("%v after %d", failure, after), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := crashtest.NewDisk()
					s := startOnDisk(t, disk, nil)
					if err := s.write(58); err != nil { // almost fills a segment
						t.Fatal(err)
					}
					n := 0
					disk.Before = func(op, path string) error {
						if op != "sync" && op != "syncdir" {
							return nil
						}
						if n++; n > after {
							return failure
						}
						return nil
					}
					if err := s.write(20); err == nil {
						t.Fatal("no write has failed")
					}
					<-s.Done()
					if err := s.Err(); !errors.Is(err, failure) {
						t.Errorf("the server has stopped with %v", err)
					}
					if err := s.log.Close(); err != nil {
						t.Error(err)
					}
					disk = disk.Restart()
					s = startOnDisk(t, disk, s.acked)
					if err := s.write(20); err != nil {
						t.Fatal(err)
					}
					s.stop(t)
					startOnDisk(t, disk.Crash(crashtest.Everything), s.acked).stop(t)
				})
			})
		}
	}
}
