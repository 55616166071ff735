package healthlab

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/raftwal"
)

// partCases are the conditions that a transport, a host or raftnode finds, and not the node.
func partCases() []Case {
	setSilence := func(d time.Duration) func(*Lab, *Server) {
		return func(_ *Lab, s *Server) {
			s.extraSilence = d
			s.Restart()
		}
	}
	return []Case{
		{Condition: health.Misconfigured, Advice: "Correct the set-up of ID", NeedsHosts: true, Cause: setSilence(time.Second / 2), Cure: setSilence(0)},
		{Condition: health.DiskDamaged, Advice: "Check the disk of ID", NeedsHosts: true, Cause: damageOldEntry, Cure: replaceDisk},
		{Condition: health.ShedsConnections, Advice: "opens so many connections to ID", Cause: crowd, Cure: wait},
		{Condition: health.FileDamaged, Advice: "stop ID, keep its old directory", NeedsStore: true, Cause: damageLogFile, Cure: replaceDisk},
	}
}

// damageLogFile moves a server's log into files, and flips a bit there while the server runs.
func damageLogFile(l *Lab, s *Server) {
	hasLed, dir := l.Leader() == s, filepath.Join(s.dir, layout.OwnName)
	s.Stop()
	log, err := raftwal.Move(dir, s.store)
	if l.must(err); err == nil {
		l.must(log.Close())
	}
	s.hasDefaultLog = true
	s.Start()
	l.Run(10 * time.Second)
	if leader := l.Leader(); hasLed && leader != nil && leader != s {
		l.must(leader.Node().LeadershipTransferToServer(raft.ServerID(s.ID), raft.ServerAddress(s.ID)).Error())
	}
	f, err := os.OpenFile(wal.SegmentName(dir, 1), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.Write([]byte{'r' ^ 1}) // the header begins with "raftwal"
		err = errors.Join(err, f.Close())
	}
	l.must(err)
}

// damageOldEntry flips a bit of a command that a snapshot has replaced.
func damageOldEntry(l *Lab, s *Server) {
	l.Run(time.Second)
	l.burst(50)
	l.must(s.snapshot())
	l.burst(1)
	s.Stop()
	l.must(s.flipLargeCommand())
	s.Start()
}

func (s *Server) flipLargeCommand() error {
	dir := layout.SharedLog(simdisk.Dir)
	entries, err := s.files.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		f, err := s.files.OpenReadWrite(filepath.Join(dir, e.Name()))
		if err != nil {
			return err
		}
		defer f.Close()
		data, err := io.ReadAll(f)
		if at := bytes.Index(bytes.TrimRight(data, "\x00"), make([]byte, 2*narrowest)); err == nil && at >= 0 {
			_, err = f.WriteAt([]byte{1}, int64(at+narrowest))
			return errors.Join(err, f.Sync())
		}
	}
	return errors.New("the shared log has no large command")
}

// crowded is the number of connections that a transport keeps.
const crowded = 1024

// crowd opens more idle connections to a server than its transport keeps, for a quarter of a
// minute.
func crowd(l *Lab, s *Server) {
	port := l.Network.Listen("crowd")
	defer port.Close()
	var conns []net.Conn
	for i := range crowded + 15 {
		conn, err := port.Dial(raft.ServerAddress(s.ID), inTime)
		if l.must(err); err == nil {
			conns = append(conns, conn)
		}
		if i >= crowded {
			time.Sleep(time.Second)
		}
	}
	for _, conn := range conns {
		conn.Close()
	}
}
