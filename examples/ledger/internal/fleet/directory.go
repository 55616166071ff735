package fleet

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate"
)

var directories = raftstate.New[directory]("fleet", raftstate.Commands{"register": register{}, "retire": retire{}, "record": record{}})

// A directory can go back in time, by a restore or a recovery, so a missing record proves nothing.
// It has no orders that a backup could bring back. It has no Raft addresses either, so a fleet that
// is restored from a backup never calls the original.
type directory struct {
	Hosts    raftstate.Map[raft.ServerID, hostRecord]
	Clusters raftstate.Map[string, raft.ClusterID] // The founded shards.
}

type hostRecord struct {
	Zone, Endpoint string
	AddressHash    uint32 // The hash tells a record from that of the same ID in another fleet's backup.
	Retired        bool
}

func hashOf(address raft.ServerAddress) uint32 { return crc32.ChecksumIEEE([]byte(address)) }

func (d *directory) host(id raft.ServerID) hostRecord {
	h, _ := d.Hosts.Get(id)
	return h
}

func (d *directory) cluster(shard string) raft.ClusterID {
	c, _ := d.Clusters.Get(shard)
	return c
}

type none = struct{}

// register comes from a host whose record is missing or outdated.
type register struct {
	ID             raft.ServerID
	Zone, Endpoint string
	AddressHash    uint32
}

func (c register) Apply(d *directory, _ *raftstate.Tx) (none, error) {
	d.Hosts.Set(c.ID, hostRecord{c.Zone, c.Endpoint, c.AddressHash, d.host(c.ID).Retired})
	return none{}, nil
}

// retire comes from an operator.
type retire struct {
	ID      raft.ServerID
	Retired bool
}

func (c retire) Apply(d *directory, _ *raftstate.Tx) (none, error) {
	h := d.host(c.ID)
	h.Retired = c.Retired
	d.Hosts.Set(c.ID, h)
	return none{}, nil
}

// record comes from the leader of a shard that is new, recovered, or forgotten by the directory.
type record struct {
	Shard   string
	Cluster raft.ClusterID
}

func (c record) Apply(d *directory, _ *raftstate.Tx) (none, error) {
	d.Clusters.Set(c.Shard, c.Cluster)
	return none{}, nil
}

// A view is a copy of the directory's state and members.
type view struct {
	directory
	members map[raft.ServerID]raft.Member // The hosts that do not count as dead.
}

func newView(d directory, s raft.Status) *view {
	v := &view{d, map[raft.ServerID]raft.Member{}}
	for _, m := range s.Members {
		v.members[m.ID] = m
	}
	return v
}

func (v *view) isMember(id raft.ServerID) bool { return v.members[id].ID != "" }

var errNoDirectory = errors.New("this host has no working replica of the directory")

// currentView reads the directory linearizably.
func (f *Fleet[S]) currentView(ctx context.Context) (*view, error) {
	r := f.replicas.get(f.directory)
	if r.directory == nil {
		return nil, errNoDirectory
	}
	ctx, cancel := context.WithTimeout(ctx, f.tick)
	defer cancel()
	d, err := r.directory.Read(ctx)
	if err != nil {
		return nil, fmt.Errorf("reading the directory: %w", err)
	}
	return newView(d, r.status()), nil
}

// localView needs no majority, and may be stale or empty. Nothing is founded, moved or erased on
// its word (invariant 5).
func (f *Fleet[S]) localView() *view {
	if r := f.replicas.get(f.directory); r.directory != nil {
		return newView(r.directory.Local(), r.status())
	}
	return new(view)
}

func (f *Fleet[S]) changeDirectory(ctx context.Context, c raftstate.Command[directory, none]) error {
	r := f.replicas.get(f.directory)
	if r.directory == nil {
		return errNoDirectory
	}
	_, err := raftstate.Call(ctx, r.directory, c)
	return err
}
