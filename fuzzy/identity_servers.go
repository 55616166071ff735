package fuzzy

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/clusterid"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file starts, crashes and disconnects the servers of a history. They are standalone servers,
// not hosts of many groups, and use the simulated disks and network of rafttest.

const (
	bootstrapped  event = "founding by BootstrapCluster"
	joined        event = "founding by JoinCluster"
	withReplica   event = "cluster with a read replica"
	crashed       event = "crash"
	restarted     event = "restart"
	isolated      event = "partition"
	healed        event = "end of the partitions"
	snapshotTaken event = "snapshot"
	snapshotSent  event = "installed snapshot"
)

var serverEvents = []event{bootstrapped, joined, withReplica, crashed, restarted, isolated, healed, snapshotTaken, snapshotSent, acknowledgedWrite, withoutCommands}

const readReplica raft.ServerID = "r" // the ID of the servers that have JoinAsNonvoter

// site holds the servers of a history, and the network between them.
type site struct {
	*history
	network *rafttest.Network
	servers []*server
	disks   int      // the number of disks so far
	routes  sync.Map // from a raft.ServerAddress to the *transport that the address leads to

	hasBareStores bool // each StableStore is an InmemStore without the simulated disk around it

	// judge sees every request between the servers, and may block it. It must be set before the
	// first server starts.
	judge judge

	// equip returns the FSM and the snapshot store to use when a server starts. It may also change
	// the server's Config.
	equip func(*server, *raft.Config) (raft.FSM, recorder, raft.SnapshotStore)
}

// place holds a server's network settings. When two servers swap disks, these settings stay with
// the machine, not the disk.
type place struct {
	addr raft.ServerAddress
	list []raft.ServerAddress // the argument of JoinCluster; nil if the cluster was bootstrapped
}

// movedTo returns the settings with another address, which JoinCluster needs in the list too.
func (p place) movedTo(addr raft.ServerAddress) place {
	list := slices.Clone(p.list)
	if i := slices.Index(list, p.addr); i >= 0 {
		list[i] = addr
	}
	return place{addr, list}
}

// version is the software that a server runs.
type version struct {
	// If isOld is true, the server acts like a version without cluster IDs: the StableStore refuses
	// the cluster ID's key.
	isOld bool

	// dropsRequests is true if the transport drops the field Cluster from the requests that the
	// server sends or receives.
	dropsRequests bool

	dropsResponses bool
	isIDDisabled   bool
}

// server is one server of a history: its server ID, its disk and, once started, its Raft node.
type server struct {
	id raft.ServerID
	*drive
	place
	version
	run       *replica // the latest run; nil before the first
	transport *transport
	isUp      bool
}

// drive is a simulated disk of one server. The data on it belongs to one cluster (its lineage).
type drive struct {
	// name is also an address on the rafttest.Network, which leads only to the server that uses
	// this disk.
	name string

	lineage *lineage
	disk    *rafttest.Disk
	store   *raft.InmemStore // the durable content
	snaps   *raft.InmemSnapshotStore
	isBound atomic.Bool // a cluster ID is durably stored, so the server must refuse other clusters
}

func (d *drive) String() string { return d.name }

var keyCluster = []byte("Cluster")

// record returns the durable record of the cluster ID, which is zero if there is none.
func (d *drive) record() clusterid.Record {
	value, _ := d.store.Get(keyCluster) // an error means that the key is missing
	r, _ := clusterid.Decode(value)
	return r
}

func (d *drive) hasLog() bool {
	has, _ := d.store.LastIndex() // stores in memory do not fail
	snapshots, _ := d.snaps.List()
	return has > 0 || len(snapshots) > 0
}

// hasNothingToProtect reports whether the disk has neither a command nor a snapshot, and was not
// prepared by JoinCluster.
func (d *drive) hasNothingToProtect() bool {
	admission, _ := d.store.Get([]byte("Admission")) // an error means that the key is missing
	snapshots, _ := d.snaps.List()
	if len(admission) > 0 || len(snapshots) > 0 {
		return false
	}
	first, _ := d.store.FirstIndex() // a recovery skips too many indexes to count from 1
	last, _ := d.store.LastIndex()
	for i := first; i <= last; i++ {
		if e := new(raft.Log); d.store.GetLog(i, e) == nil && e.Type == raft.LogCommand {
			return false
		}
	}
	return true
}

// maxLatency is the longest time for which a message travels.
const maxLatency = 5 * time.Millisecond

func newSite(h *history) *site {
	s := &site{history: h, network: rafttest.NewNetwork(h.rng.Uint64()), equip: mockService}
	s.network.SetLatency(0, pick(h, []time.Duration{0, maxLatency}))
	return s
}

func mockService(srv *server, _ *raft.Config) (raft.FSM, recorder, raft.SnapshotStore) {
	fsm := new(rafttest.MockFSM)
	return fsm, fsm, srv.disk.SnapshotStore()
}

// driveOn returns a disk that holds store and snaps, for the server with the given ID in the
// cluster l.
func (s *site) driveOn(l *lineage, id raft.ServerID, store *raft.InmemStore, snaps *raft.InmemSnapshotStore) *drive {
	s.disks++
	d := &drive{name: fmt.Sprintf("%s/%s#%d", l, id, s.disks), lineage: l, store: store, snaps: snaps}
	d.disk = rafttest.NewDisk(store, store, snaps, s.rng.Uint64())
	d.disk.SetLatency(0, pick(s.history, []time.Duration{0, 5 * time.Millisecond}))
	return d
}

func (s *site) emptyDrive(l *lineage, id raft.ServerID) *drive {
	return s.driveOn(l, id, raft.NewInmemStore(), raft.NewInmemSnapshotStore())
}

// add adds an empty server, which does not run yet.
func (s *site) add(l *lineage, id raft.ServerID, at place) *server {
	srv := &server{id: id, drive: s.emptyDrive(l, id), place: at}
	s.servers = append(s.servers, srv)
	return srv
}

// found starts the servers n1, n2, … of a new cluster, by BootstrapCluster or JoinCluster.
func (s *site) found(l *lineage, size int, drawVersion func() version) {
	var members raft.Configuration
	var list []raft.ServerAddress
	for i := 1; i <= size; i++ {
		list = append(list, raft.ServerAddress(fmt.Sprint(l.name, i)))
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(fmt.Sprint("n", i)), Address: list[i-1]})
	}
	how := pick(s.history, []event{bootstrapped, joined})
	if s.note(how, l, size); how == bootstrapped {
		list = nil
	} else if s.oneIn(2) {
		s.note(withReplica, l)
		members.Servers[s.rng.IntN(size)].ID = readReplica
	}
	for _, m := range members.Servers {
		srv := s.add(l, m.ID, place{m.Address, list})
		srv.version = drawVersion()
		if s.start(srv); srv.isUp && how == bootstrapped {
			s.succeeds(srv.run.BootstrapCluster(members).Error(), "BootstrapCluster", srv)
		}
	}
}

func (s *site) config(srv *server) *raft.Config {
	conf := raft.DefaultConfig()
	s.configure(conf)
	conf.LocalID, conf.Logger, conf.JoinAsNonvoter = srv.id, s.logger.Named(srv.name), srv.id == readReplica
	conf.ClusterIDDisabled = conf.ClusterIDDisabled || srv.isIDDisabled
	return conf
}

// start starts a server. A server that is running is crashed first.
func (s *site) start(srv *server) {
	s.stop(srv)
	if r := srv.record(); s.sabotage == mutatedIDs && r.Tag.Bound() != 0 {
		r.Tag += 2
		s.succeeds(srv.store.Set(keyCluster, r.Encode()), "Set", srv)
	}
	conf, logs, stable := s.config(srv), srv.disk.LogStore(), srv.disk.StableStore()
	fsm, commands, snaps := s.equip(srv, conf)
	if s.hasBareStores {
		stable = srv.store
	}
	if srv.isOld {
		stable = earlierKeys{stable}
	}
	srv.transport = s.connect(srv)
	if srv.list != nil && !s.succeeds(raft.JoinCluster(conf, logs, stable, snaps, srv.transport, srv.list), "JoinCluster", srv) {
		return
	}
	r, err := raft.NewRaft(conf, fsm, logs, stable, snaps, srv.transport)
	if s.succeeds(err, "NewRaft", srv) {
		srv.run, srv.isUp = &replica{r, srv.name, srv.lineage, commands}, true
		srv.transport.owner.Store(r)
	}
}

// stop simulates a power failure on a server, if the server is running.
func (s *site) stop(srv *server) {
	if !srv.isUp {
		return
	}
	srv.isUp = false
	srv.disk.Crash()
	s.succeeds(srv.transport.Close(), "Close", srv)
	_ = srv.run.Shutdown().Error() // a server may report the crash of its disk
	s.checkCommands(srv.run)
	time.Sleep(maxLatency) // a request to this process must not reach the next one
}

func (s *site) stopAll() {
	for _, srv := range s.servers {
		s.stop(srv)
	}
}

// repair ends all partitions, and starts the servers that are down.
func (s *site) repair() {
	s.network.Heal()
	for _, srv := range s.servers {
		if !srv.isUp {
			s.start(srv)
		}
	}
}

// replicas returns the current replica of each server that is up.
func replicas(servers []*server) (up []*replica) {
	for _, srv := range servers {
		if srv.isUp {
			up = append(up, srv.run)
		}
	}
	return up
}

// victim returns a random server. A leader is more likely to be chosen than any other server.
func (s *site) victim() *server {
	leaders := filter(s.servers, func(srv *server) bool { return srv.isUp && srv.run.State() == raft.Leader })
	return pick(s.history, append(leaders, s.servers...))
}

// The steps below are shared by all histories that use single servers rather than hosts.

func (s *site) crash() {
	srv := s.victim()
	s.note(crashed, srv)
	s.stop(srv)
}

func (s *site) restart() {
	srv := s.victim()
	if down := filter(s.servers, func(srv *server) bool { return !srv.isUp }); len(down) > 0 {
		srv = pick(s.history, down)
	}
	s.note(restarted, srv)
	s.start(srv)
}

func (s *site) partition() {
	srv := s.victim()
	s.note(isolated, srv)
	s.network.Heal()
	s.network.Isolate(raft.ServerAddress(srv.name))
}

func (s *site) heal() {
	s.note(healed)
	s.network.Heal()
}

func (s *site) snapshot() {
	if srv := s.victim(); srv.isUp && srv.run.Snapshot().Error() == nil {
		s.note(snapshotTaken, srv)
	}
}

// earlierKeys is a StableStore that makes a server behave like a version without cluster IDs.
// It refuses to read or write the ID's key, and leaves the stored value unchanged.
type earlierKeys struct{ raft.StableStore }

var errUnknownKey = errors.New("unknown key")

func (s earlierKeys) Set(key, value []byte) error {
	if string(key) == string(keyCluster) {
		return errUnknownKey
	}
	return s.StableStore.Set(key, value)
}

func (s earlierKeys) Get(key []byte) ([]byte, error) {
	if string(key) == string(keyCluster) {
		return nil, errUnknownKey
	}
	return s.StableStore.Get(key)
}
