package healthlab

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/simhost"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/testkit/simserver"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// Server is a machine of a Lab. Its ID is also its address. Its faults outlast a restart.
type Server struct {
	ID string
	Faults

	lab         *Lab
	join        []string
	isFounder   bool // the next start founds the groups; later starts on an empty disk join them
	certificate atomic.Pointer[tls.Config]

	// isDistrusted is true if the certificate comes from an authority that the others do not trust.
	isDistrusted bool

	// hasDefaultLog makes a single server keep its log in files, which know none of the Faults.
	hasDefaultLog bool

	isOutdated   bool          // the service's version is below the usual one
	extraSilence time.Duration // how much longer this host's Silence is than usual
	mends        []func()      // end the cuts of the server's lines
	process      atomic.Pointer[process]

	// A single server has a store and a directory of snapshots, and a host has files.
	store *raft.InmemStore
	dir   string
	files *crashtest.Disk
}

// process is a Server from one start until it stops.
type process struct {
	simserver.Server
	ended chan struct{}
	port  *simnet.Port
	host  *raftgroups.Host
	nodes map[string]*raftnode.Node
	fsms  map[string]*tally
}

func (s *Server) String() string { return s.ID }

func (l *Lab) newServer(id string) *Server {
	s := &Server{ID: id, lab: l}
	if l.TLS {
		s.certificate.Store(l.certify(id, l.ours, 100, l.ours))
	}
	s.Wipe()
	l.all.Store(id, s)
	return s
}

// Wipe stops the server, and gives it an empty disk.
func (s *Server) Wipe() {
	s.Stop()
	var err error
	s.store, s.files = raft.NewInmemStore(), crashtest.NewDisk()
	s.dir, err = os.MkdirTemp(s.lab.dir, s.ID)
	s.lab.must(err)
}

// image returns a function that stops the server, and takes its log back to what it is now.
func (s *Server) image() (restore func()) {
	files := s.files.Crash(crashtest.Everything)
	last, err := s.store.LastIndex()
	s.lab.must(err)
	return func() {
		s.Stop()
		s.files = files
		if end, _ := s.store.LastIndex(); end > last {
			s.lab.must(s.store.DeleteRange(last+1, end))
		}
	}
}

// Start starts the server, unless it runs. A server that does not start stays down.
func (s *Server) Start() {
	if s.process.Load() != nil {
		return
	}
	p := &process{ended: make(chan struct{}), port: s.lab.Network.Listen(s.ID), nodes: map[string]*raftnode.Node{}, fsms: map[string]*tally{}}
	p.ID, p.Stream, p.TLS = s.ID, line{p.port, s}, s.lab.tlsOf(s.certificate.Load)
	p.Logger = s.lab.Logger.With("server", s.ID)
	for _, group := range s.lab.groups {
		p.fsms[group] = &tally{faults: &s.Faults, ended: p.ended}
	}
	open := s.openSingle
	if s.lab.Hosts {
		open = s.openHost
	}
	err := open(p)
	s.isFounder = false
	if s.process.Store(p); err != nil {
		s.lab.Logger.Error("the server does not start", "server", s.ID, "error", err)
		s.Stop()
	}
}

func (s *Server) tune(c *raft.Config) {
	c.Version, c.ShutdownOnRemove = 1, false
	if s.isOutdated {
		c.Version = 0
	}
	c.SnapshotThreshold, c.TrailingLogs = 1<<20, 10
	if s.lab.Tune != nil {
		s.lab.Tune(c)
	}
}

func (s *Server) openSingle(p *process) error {
	snapshots, err := s.openSnapshots(p.Logger)
	if err != nil {
		return err
	}
	private.WatchSpace(snapshots, vfs.SpaceWatch{Measure: s.measure, LimitsLog: true})
	conf := raft.DefaultConfig()
	s.tune(conf)
	config := raftnode.Config{Join: s.join, Raft: conf}
	config.Store = raftnode.Store{Log: &store{s.store, &s.Faults, p.ended}, Snapshots: snapshots}
	if s.hasDefaultLog {
		config.Dir, config.Store.Log, config.ScrubInterval = s.dir, nil, Lasting/2
	}
	node, err := p.OpenNode(config, p.fsms[""])
	if err == nil {
		p.nodes[""] = node
	}
	return err
}

// openSnapshots opens the snapshot store of a single server. A store on a smallDisk logs nothing,
// so only a server that starts with lacksSnapshotSpace gets one.
func (s *Server) openSnapshots(logger *slog.Logger) (*raft.FileSnapshotStore, error) {
	const retain = 2
	if !s.lacksSnapshotSpace.Load() {
		return raft.NewFileSnapshotStoreWithLogger(s.dir, retain, raft.SlogLogger(logger))
	}
	snapshots, err := private.OpenSnapshots(smallDisk{snapdir.Files(s.dir), s}, s.dir, retain)
	if err != nil {
		return nil, err
	}
	private.SnapshotFilesOf(snapshots).KeepReserve()
	return snapshots.(*raft.FileSnapshotStore), nil
}

func (s *Server) openHost(p *process) (err error) {
	if s.hangsWrites.Load() {
		return errors.New("the start would hang in the first sync of the shared log")
	}
	p.host, err = simhost.Open(&p.Server, raftgroups.Config{
		Silence: time.Second + s.extraSilence, BalanceDisabled: true, Tune: func(_ string, c *raft.Config) { s.tune(c) },
	}, s.hostDisk(s.files, p.ended).FS())
	if err != nil {
		return err
	}
	for _, group := range s.lab.groups {
		var node *raftnode.Node
		switch {
		case slices.Contains(p.host.Groups(), group):
			node, err = p.host.Open(group, p.fsms[group])
		case s.isFounder:
			node, err = p.host.Open(group, p.fsms[group], s.join...)
		default:
			node, err = p.host.Join(group, p.fsms[group], s.join...)
		}
		if err != nil {
			return err
		}
		p.nodes[group] = node
	}
	return nil
}

// Stop ends the server's process as a kill does, if it runs.
func (s *Server) Stop() {
	p := s.process.Swap(nil)
	if p == nil {
		return
	}
	p.Kill(func() { close(p.ended) })
	if p.host != nil {
		s.files = s.files.Restart()
	}
}

// Restart stops the server, and starts it a second later.
func (s *Server) Restart() {
	s.Stop()
	time.Sleep(time.Second)
	s.Start()
}

// Node returns the server's node of the first group, or nil while the server is down.
func (s *Server) Node() *raftnode.Node { return s.nodeOf(s.lab.groups[0]) }

func (s *Server) nodeOf(group string) *raftnode.Node { return s.nodes()[group] }

func (s *Server) nodes() map[string]*raftnode.Node {
	if p := s.process.Load(); p != nil {
		return p.nodes
	}
	return nil
}

func (s *Server) eachFSM(f func(*tally)) {
	if p := s.process.Load(); p != nil {
		for _, fsm := range p.fsms {
			f(fsm)
		}
	}
}

// HangFirstFSM makes the FSM of the first group hang in its next command, until the server stops.
func (s *Server) HangFirstFSM() { s.process.Load().fsms[s.lab.groups[0]].isStuck.Store(true) }

func (s *Server) propose(ctx context.Context, group string, size int) error {
	n := s.nodeOf(group)
	if n == nil {
		return fmt.Errorf("%s is down", s)
	}
	if _, _, err := n.Propose(ctx, make([]byte, size)); err != nil {
		return fmt.Errorf("a write on %s: %w", s, err)
	}
	return nil
}

// write returns nil if this server acknowledges a command in each group.
func (s *Server) write(size int, within time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	for _, group := range s.lab.groups {
		err = errors.Join(err, s.propose(ctx, group, size))
	}
	return err
}

// read returns the states of the server's FSMs after a linearizable read.
func (s *Server) read() (states []uint64, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), inTime)
	defer cancel()
	p := s.process.Load()
	if p == nil {
		return nil, fmt.Errorf("%s is down", s)
	}
	for _, group := range s.lab.groups {
		if _, err := p.nodes[group].ReadIndex(ctx); err != nil {
			return nil, fmt.Errorf("a read on %s: %w", s, err)
		}
		states = append(states, p.fsms[group].sum.Load())
	}
	return states, nil
}

// cutFrom holds back all bytes between this server and the given ones, until reconnect is called.
func (s *Server) cutFrom(others ...*Server) {
	for _, o := range others {
		s.mends = append(s.mends, s.lab.Network.Cut(s.ID, o.ID), s.lab.Network.Cut(o.ID, s.ID))
	}
}

func (s *Server) reconnect() {
	for _, mend := range s.mends {
		mend()
	}
	s.mends = nil
}

// disconnect closes the server's open connections.
func (s *Server) disconnect() {
	if p := s.process.Load(); p != nil {
		p.port.Disconnect()
	}
}
