package healthlab

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/stablekeys"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file has a server's FSM, disk and network, with the switches that make them fail.

// Faults are the switches of one server. The times are time.Durations.
type Faults struct {
	ApplyTime, RestoreTime, WriteTime, LineDelay, digestTime atomic.Int64

	// SnapshotPadding holds the bytes that a snapshot has beyond the state.
	SnapshotPadding atomic.Int64

	failsSnapshots, failsRestores, failsDigests  atomic.Bool
	hangsWrites, failsWrites, failsReads         atomic.Bool
	refusesVersionKey, lacksInodes, lacksSpace   atomic.Bool
	dropsLargePackets, blocksOutgoingConnections atomic.Bool
	losesRows                                    atomic.Bool
	lacksSnapshotSpace                           atomic.Bool
}

var errInjected = errors.New("an injected fault")

func failIf(isOn *atomic.Bool) error {
	if isOn.Load() {
		return errInjected
	}
	return nil
}

// pause waits for the given time, or until the process ends.
func pause(d time.Duration, ended <-chan struct{}) {
	if d > 0 {
		select {
		case <-time.After(d):
		case <-ended:
		}
	}
}

func hasEnded(ended <-chan struct{}) bool {
	select {
	case <-ended:
		return true
	default:
		return false
	}
}

// delayWrite takes as long as a write to the disk.
func (f *Faults) delayWrite(ended <-chan struct{}) {
	for pause(time.Duration(f.WriteTime.Load()), ended); f.hangsWrites.Load() && !hasEnded(ended); {
		pause(time.Second, ended)
	}
}

func (f *Faults) space() vfs.Space {
	s := vfs.Space{Total: 16 << 30, Free: 15 << 30, OutOfInodes: f.lacksInodes.Load()}
	if f.lacksSpace.Load() {
		s.Free = 1 << 20
	}
	return s
}

// snapshotSpace is the space for the snapshots of a single server with lacksSnapshotSpace.
const snapshotSpace = 3 << 20

// measure returns the disk space of a single server.
func (s *Server) measure() vfs.Space {
	if !s.lacksSnapshotSpace.Load() {
		return s.space()
	}
	space := vfs.Space{Total: 32 << 20, Free: snapshotSpace}
	states, _ := filepath.Glob(filepath.Join(s.dir, "snapshots", "*", "state.bin"))
	for _, name := range states {
		if info, err := os.Stat(name); err == nil {
			space.Free -= info.Size()
		}
	}
	return space
}

// smallDisk refuses the bytes of a snapshot for which measure shows no space. The measurement alone
// does not stop every snapshot: a node that has found its disk full, if only in the middle of the
// previous transfer, lets the next snapshot write until the disk refuses (R35).
type smallDisk struct {
	vfs.FS
	server *Server
}

func (d smallDisk) Create(name string) (vfs.File, error) {
	f, err := d.FS.Create(name)
	if err != nil || filepath.Base(name) != "state.bin" {
		return f, err
	}
	return smallDiskFile{f, d.server}, nil
}

type smallDiskFile struct {
	vfs.File
	server *Server
}

func (f smallDiskFile) Write(b []byte) (int, error) {
	if int64(len(b)) > f.server.measure().Free {
		return 0, vfs.FullErrors()[0]
	}
	return f.File.Write(b)
}

// tally is a ComparableFSM that counts its commands.
type tally struct {
	faults  *Faults
	ended   <-chan struct{}
	sum     atomic.Uint64
	isStuck atomic.Bool // Apply blocks until the process ends
}

func (t *tally) Apply(*raft.Log) any {
	if t.isStuck.Load() {
		<-t.ended
	}
	pause(time.Duration(t.faults.ApplyTime.Load()), t.ended)
	return t.sum.Add(1)
}

func (t *tally) Snapshot() (raft.FSMSnapshot, error) {
	state := append(binary.BigEndian.AppendUint64(nil, t.sum.Load()), make([]byte, t.faults.SnapshotPadding.Load())...)
	return raft.SnapshotFunc(func(w io.Writer) error {
		_, err := w.Write(state)
		return err
	}), failIf(&t.faults.failsSnapshots)
}

func (t *tally) Restore(r io.ReadCloser) error {
	var sum uint64
	err := binary.Read(r, binary.BigEndian, &sum)
	_, rest := io.Copy(io.Discard, r)
	if err = errors.Join(err, rest, failIf(&t.faults.failsRestores)); err == nil {
		if !hasEnded(t.ended) {
			pause(time.Duration(t.faults.RestoreTime.Load()), t.ended)
		}
		if t.faults.losesRows.Load() {
			sum /= 2
		}
		t.sum.Store(sum)
	}
	return err
}

func (t *tally) Digest() (string, func(context.Context) ([]byte, error)) {
	digest := binary.BigEndian.AppendUint64(nil, t.sum.Load())
	return "sum", func(ctx context.Context) ([]byte, error) {
		pause(time.Duration(t.faults.digestTime.Load()), ctx.Done())
		return digest, failIf(&t.faults.failsDigests)
	}
}

// store is the log store and stable store of a single server. It hides the optional interfaces of
// InmemStore, which would bypass the faults.
type store struct {
	plainStore
	faults *Faults
	ended  <-chan struct{}
}

type plainStore interface {
	raft.LogStore
	raft.StableStore
}

func (s *store) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

func (s *store) StoreLogs(entries []*raft.Log) error {
	if s.faults.delayWrite(s.ended); s.faults.failsWrites.Load() || hasEnded(s.ended) {
		return errInjected
	}
	return s.plainStore.StoreLogs(entries)
}

func (s *store) GetLog(index uint64, e *raft.Log) error {
	if s.faults.failsReads.Load() {
		return errInjected
	}
	return s.plainStore.GetLog(index, e)
}

func (s *store) refuses(key []byte) bool {
	return s.faults.refusesVersionKey.Load() && bytes.Equal(key, stablekeys.RequiredVersion)
}

func (s *store) Set(key, value []byte) error {
	if s.refuses(key) {
		return errInjected
	}
	return s.plainStore.Set(key, value)
}

func (s *store) Get(key []byte) ([]byte, error) {
	if s.refuses(key) {
		return nil, nil
	}
	return s.plainStore.Get(key)
}

// hostDisk returns the file system for one process of a host.
func (f *Faults) hostDisk(files *crashtest.Disk, ended <-chan struct{}) *simdisk.Disk {
	before := func(op, name string) error {
		switch {
		case hasEnded(ended):
			return crashtest.ErrCrashed
		case op == "sync" && f.failsWrites.Load(), op == "read" && f.failsReads.Load():
			return syscall.EIO
		case op == "write" && f.lacksSnapshotSpace.Load() && filepath.Base(name) == "state.bin":
			return vfs.FullErrors()[0]
		}
		return nil
	}
	return simdisk.New(files, simdisk.Options{
		Before: before, BeforeSync: simdisk.DelayLog(func() { f.delayWrite(ended) }), Space: f.space, SegmentSize: 256 << 10,
	})
}

// line is a server's port, with the faults of the connections that the server opens.
type line struct {
	*simnet.Port
	from *Server
}

func (l line) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if l.from.blocksOutgoingConnections.Load() {
		return nil, errors.New("connect: operation not permitted")
	}
	conn, err := proxied{l.Port, l.from.lab.Proxy}.Dial(to, timeout)
	if far, isKnown := l.from.lab.all.Load(string(to)); err == nil && isKnown {
		return &faultyConn{Conn: conn, near: &l.from.Faults, far: &far.(*Server).Faults}, nil
	}
	return conn, err
}

// proxied is a port whose connections may pass a proxy, which hangs up if the server is dead.
type proxied struct {
	*simnet.Port
	hasProxy bool
}

func (p proxied) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := p.Port.Dial(to, timeout)
	if p.hasProxy && errors.Is(err, syscall.ECONNREFUSED) {
		near, far := net.Pipe()
		return near, far.Close()
	}
	return conn, err
}

// narrowest is the size of the largest write that passes a line which drops large packets.
const narrowest = 2 << 10

// faultyConn delays writes, or loses a large one. As with TCP, nothing arrives after a lost write.
type faultyConn struct {
	net.Conn
	near, far *Faults
	isLost    atomic.Bool
}

func (c *faultyConn) Write(b []byte) (int, error) {
	if len(b) > narrowest && (c.near.dropsLargePackets.Load() || c.far.dropsLargePackets.Load()) {
		c.isLost.Store(true)
	}
	if c.isLost.Load() {
		return len(b), nil
	}
	if delay := time.Duration(c.near.LineDelay.Load()); delay > 0 {
		delayed := bytes.Clone(b)
		time.AfterFunc(delay, func() { _, _ = c.Conn.Write(delayed) }) // the reader sees any error
		return len(b), nil
	}
	return c.Conn.Write(b)
}
