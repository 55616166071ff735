package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftstate"
)

// replicasPerShard is the number of replicas of a shard.
const replicasPerShard = 3

// Config configures one host of a fleet. Shards, Seeds and DeadAfter are the same on all hosts. A
// fleet is a set of hosts that share the replicas of a service's shards, each of which is a Raft
// group. A new host finds the fleet through the Seeds.
type Config struct {
	Host      raftgroups.Config
	Zone      string        // A shard's replicas are spread over zones.
	Endpoint  string        // The URL at which clients reach this host, without a path.
	Shards    int           // The number of shards, which never changes.
	Seeds     []string      // Some hosts' Raft addresses. Only the first bootstraps groups.
	DeadAfter time.Duration // The silence after which a host is replaced.
}

// validate returns an error if a setting is invalid.
func (c *Config) validate() error {
	switch u, err := url.Parse(c.Endpoint); {
	// A seed that has lost its disk needs another one to find the fleet.
	case len(c.Seeds) < 2:
		return errors.New("fleet: name the Raft addresses of at least two hosts as seeds")
	case slices.ContainsFunc(c.Seeds, func(seed string) bool { return strings.HasPrefix(seed, "-") || strings.ContainsAny(seed, ", /") }):
		return fmt.Errorf("fleet: the seeds %q are not Raft addresses: pass each as host:port, after all flags", c.Seeds)
	case err != nil || u.Hostname() == "" || u.Path != "" || net.ParseIP(u.Hostname()).IsUnspecified():
		return fmt.Errorf("fleet: clients cannot be redirected to %q: set a URL such as http://10.0.0.1:8001", c.Endpoint)
	case c.Shards < 1 || c.Shards > 4096:
		return fmt.Errorf("fleet: there can be 1 to 4096 shards, not %d", c.Shards)
	// Host.Silence is the time after which the groups of a silent host elect other leaders.
	case c.DeadAfter < 2*c.Host.Silence:
		return fmt.Errorf("fleet: a host that is silent for %v is not dead: allow at least %v", c.DeadAfter, 2*c.Host.Silence)
	}
	return nil
}

// A Fleet is one host of a service whose shards have states of the type S. It is safe for
// concurrent use.
type Fleet[S any] struct {
	Host *raftgroups.Host // Host.Close also stops the Fleet.

	config   Config
	machine  *raftstate.Machine[S]
	hostID   raft.ServerID
	openedAt time.Time

	// A background loop makes passes over all groups. The directory is one more Raft group besides
	// the shards, which replicates the list of hosts and shards.
	reconcileInterval time.Duration // The pause between passes while nothing changes.
	directoryGroup    string        // The name of the directory's group.
	shards            []string      // The names of the shards' groups, in order.

	replicas       syncMap[string, replica[S]]     // This host's replicas, by group.
	leaderByShard  syncMap[string, cachedLeader]   // The results of recent searches for leaders.
	endpointByHost syncMap[hostKey, string]        // The hosts' URLs for clients.
	lastReconcile  atomic.Pointer[reconcileResult] // The result of the loop's last pass.

	// The background loop or an operator's call holds replicaLock to start and erase replicas, so
	// that a host never joins a group while it erases its replica. The lock also guards the fields
	// below.
	replicaLock chan struct{}
	placement   placement // The hosts that should have each shard.

	// hostsInSnapshot is the directory's list of hosts, printed as text, as of this host's last
	// snapshot of the directory. When the current list prints differently, a new snapshot is due.
	hostsInSnapshot string

	// If the directory loses its majority, an operator restarts it as a new cluster from one copy.
	// This host then erases its own copy, which may have held the only address of the new leader.
	// recoveredDirectoryAddress keeps that address, so that the host can join the new cluster.
	recoveredDirectoryAddress string
}

// Open starts a host and its stored replicas. It waits for no other host.
func Open[S any](c Config, m *raftstate.Machine[S]) (*Fleet[S], error) {
	return open(c, m, raftgroups.Open)
}

// open is like Open, and starts the host with openHost, which tests replace.
func open[S any](c Config, m *raftstate.Machine[S], openHost func(raftgroups.Config) (*raftgroups.Host, error)) (f *Fleet[S], err error) {
	c.Host.Logger, c.Host.Silence = cmp.Or(c.Host.Logger, slog.Default()), cmp.Or(c.Host.Silence, 3*time.Second)
	if err := c.validate(); err != nil {
		return nil, err
	}
	// The groups' names include the number of shards, so a host with another number joins nothing.
	// Host.Silence is the time after which the groups of a silent host elect other leaders.
	f = &Fleet[S]{
		config: c, machine: m, hostID: raft.ServerID(c.Host.ID), openedAt: time.Now(), reconcileInterval: c.Host.Silence,
		directoryGroup: fmt.Sprint("directory-of-", c.Shards), replicaLock: make(chan struct{}, 1),
	}
	for i := range c.Shards {
		f.shards = append(f.shards, fmt.Sprint(i, "-of-", c.Shards))
	}
	c.Host.Tune = f.tuneRaftConfig
	f.Host, err = openHost(c.Host)
	if err != nil {
		return nil, err
	}
	if err := f.checkGroupNames(f.Host.Groups()); err != nil {
		return nil, errors.Join(fmt.Errorf("fleet: %s: %w", c.Host.Dir, err), f.Host.Close(context.Background()))
	}
	// A stored replica that fails to start does not make open fail. Its error is published, and the
	// background loop then deals with it.
	failed := forEachGroup(f.Host.Groups(), func(group string) error { return f.startReplica(group, f.Host.Open) })
	f.lastReconcile.Store(new(reconcileResult))
	f.publishReconcileResult(failed, false)
	go f.reconcileLoop()
	return f, nil
}

// tuneRaftConfig adjusts the Raft configuration of a group before its replica starts. The service's
// own Tune applies only to shards.
func (f *Fleet[S]) tuneRaftConfig(group string, conf *raft.Config) {
	// The directory group replicates the fleet's list of hosts. All others are shards.
	if group != f.directoryGroup {
		conf.Version = f.machine.Version()
		if f.config.Host.Tune != nil {
			f.config.Host.Tune(group, conf)
		}
	}
	conf.ShutdownOnRemove = false // Other hosts can then tell a removed replica from a failed one.
}

// checkGroupNames returns an error if one of the names is neither a shard of this fleet nor the
// group that lists its hosts. The names include the number of shards, as in "3-of-16", so the check
// detects a fleet with another Config.Shards.
func (f *Fleet[S]) checkGroupNames(groups []string) error {
	for _, group := range groups {
		if group != f.directoryGroup && !slices.Contains(f.shards, group) {
			return fmt.Errorf("the group %q exists, so the fleet does not have %d shards: use its first number of shards", group, len(f.shards))
		}
	}
	return nil
}

// shardOf returns the shard of a key. The function must never change, or stored keys would be
// looked up in the wrong shards.
func (f *Fleet[S]) shardOf(key string) string {
	return f.shards[crc32.ChecksumIEEE([]byte(key))%uint32(len(f.shards))]
}

// A syncMap is a map for concurrent use. A missing key has the zero value.
type syncMap[K comparable, V any] struct{ m sync.Map }

func (s *syncMap[K, V]) set(key K, value V) { s.m.Store(key, value) }

func (s *syncMap[K, V]) get(key K) V {
	stored, _ := s.m.Load(key)
	value, _ := stored.(V)
	return value
}
