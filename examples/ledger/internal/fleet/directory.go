package fleet

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate"
)

// directoryMachine defines the raftstate service that replicates the directory.
var directoryMachine = raftstate.New[directory]("fleet", raftstate.Commands{"register": register{}, "retire": retire{}, "record": record{}})

// A directory is the replicated list of the fleet's hosts and shards. Every host has a replica.
// Clusters has the cluster ID of each shard that has been bootstrapped, by the shard's name.
//
// A directory can go back in time, by a restore or a recovery, so a missing record proves nothing.
// For the same reason it stores no instructions, such as to move or erase a replica, which a backup
// could bring back. It has no Raft addresses either, so a fleet that is restored from a backup
// never calls the original.
type directory struct {
	Hosts    raftstate.Map[raft.ServerID, hostRecord]
	Clusters raftstate.Map[string, raft.ClusterID]
}

// A hostRecord is one host's entry in the directory, the fleet's replicated list of hosts and
// shards. Endpoint is the host's URL for clients. All replicas move off a Retired host. AddressHash
// is the hash of the host's Raft address: a list that is restored from another fleet's backup may
// have a different host with the same ID.
type hostRecord struct {
	Zone, Endpoint string
	AddressHash    uint32
	Retired        bool
}

// hashAddress returns the hash that the fleet's list of hosts stores in place of a Raft address.
func hashAddress(address raft.ServerAddress) uint32 { return crc32.ChecksumIEEE([]byte(address)) }

// recordOfHost returns the record of a host, or the zero record if there is none.
func (d *directory) recordOfHost(id raft.ServerID) hostRecord {
	h, _ := d.Hosts.Get(id)
	return h
}

// recordedClusterID returns the cluster ID that is recorded for a shard, or 0 if there is none.
func (d *directory) recordedClusterID(shard string) raft.ClusterID {
	c, _ := d.Clusters.Get(shard)
	return c
}

// none is the result of a command that has no result, and the element of a channel that only
// signals.
type none = struct{}

// register is the command that stores a host's zone, its URL for clients and the hash of its Raft
// address in the directory, the fleet's replicated list of hosts. A host sends it when its own
// record is missing or outdated.
type register struct {
	ID             raft.ServerID
	Zone, Endpoint string
	AddressHash    uint32
}

// Apply stores the host's record. A retired host stays retired.
func (c register) Apply(d *directory, _ *raftstate.Tx) (none, error) {
	d.Hosts.Set(c.ID, hostRecord{c.Zone, c.Endpoint, c.AddressHash, d.recordOfHost(c.ID).Retired})
	return none{}, nil
}

// retire is the command that sets whether a host is retired. All replicas move off a retired host.
// An operator sends the command through SetRetired.
type retire struct {
	ID      raft.ServerID
	Retired bool
}

func (c retire) Apply(d *directory, _ *raftstate.Tx) (none, error) {
	h := d.recordOfHost(c.ID)
	h.Retired = c.Retired
	d.Hosts.Set(c.ID, h)
	return none{}, nil
}

// record is the command that stores a shard's cluster ID in the directory (the fleet's list of
// hosts and shards), after which [Fleet.Init] does not bootstrap the shard again. The shard's
// leader sends it if the shard is new or recovered, or if the directory has lost the ID.
type record struct {
	Shard   string
	Cluster raft.ClusterID
}

// Apply stores the shard's Raft cluster ID in the fleet's replicated list of shards. The stored ID
// shows that the shard has been created, so [Fleet.Init] does not create it a second time.
func (c record) Apply(d *directory, _ *raftstate.Tx) (none, error) {
	d.Clusters.Set(c.Shard, c.Cluster)
	return none{}, nil
}

// A directoryView is a copy of the directory (the fleet's list of hosts and shards), with the
// members of the Raft group that replicates it.
type directoryView struct {
	directory
	liveHosts map[raft.ServerID]raft.Member // The group's members. A dead host is removed from it.
}

// newDirectoryView pairs a copy of the directory (the fleet's replicated list of hosts and shards)
// with the members in s, the status of the directory's Raft group.
func newDirectoryView(d directory, s raft.Status) *directoryView {
	v := &directoryView{d, map[raft.ServerID]raft.Member{}}
	for _, m := range s.Members {
		v.liveHosts[m.ID] = m
	}
	return v
}

// isLiveHost reports whether a host is in the Raft group that replicates the fleet's list of hosts.
// That group removes a host that has been silent for Config.DeadAfter, which then counts as dead.
func (v *directoryView) isLiveHost(id raft.ServerID) bool { return v.liveHosts[id].ID != "" }

var errNoDirectory = errors.New("this host has no working replica of the directory")

// readDirectory reads the directory, the fleet's replicated list of hosts and shards, linearizably.
// The result also has the members of the directory's Raft group.
func (f *Fleet[S]) readDirectory(ctx context.Context) (*directoryView, error) {
	r := f.replicas.get(f.directoryGroup)
	if r.directoryState == nil {
		return nil, errNoDirectory
	}
	ctx, cancel := context.WithTimeout(ctx, f.reconcileInterval)
	defer cancel()
	d, err := r.directoryState.Read(ctx)
	if err != nil {
		return nil, fmt.Errorf("reading the directory: %w", err)
	}
	return newDirectoryView(d, r.status()), nil
}

// localDirectory returns this host's copy of the directory, the fleet's replicated list of hosts
// and shards. It needs no majority, and may be stale or empty, so no replica is created, moved or
// erased because of it.
func (f *Fleet[S]) localDirectory() *directoryView {
	if r := f.replicas.get(f.directoryGroup); r.directoryState != nil {
		return newDirectoryView(r.directoryState.Local(), r.status())
	}
	return new(directoryView)
}

// applyDirectoryCommand applies a command to the directory, the fleet's replicated list of hosts
// and shards, and waits for the result.
func (f *Fleet[S]) applyDirectoryCommand(ctx context.Context, c raftstate.Command[directory, none]) error {
	r := f.replicas.get(f.directoryGroup)
	if r.directoryState == nil {
		return errNoDirectory
	}
	_, err := raftstate.Call(ctx, r.directoryState, c)
	return err
}
