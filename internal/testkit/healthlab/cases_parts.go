package healthlab

import (
	"bytes"
	"errors"
	"io"
	"net"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/storage/layout"
)

// partCases are the conditions that a transport or a host finds, and not the node.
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
	}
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
	dir := layout.SharedLog(hostDir)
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
