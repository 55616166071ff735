package extremes

import (
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftwal"
)

// A setting is a value for one or more fields of a struct.
type setting struct {
	fields []string
	value  int64
}

// ascendingTimeouts are the fields that can be long only if those before them are.
var ascendingTimeouts = []string{"ElectionTimeout", "HeartbeatTimeout", "LeaderLeaseTimeout"}

// settingsOf returns each extreme for each number in the struct T.
func settingsOf[T any]() (all []setting) {
	for _, field := range reflect.VisibleFields(reflect.TypeFor[T]()) {
		if zero := reflect.Zero(field.Type); !field.IsExported() || !zero.CanInt() && !zero.CanUint() {
			continue
		}
		fields := []string{field.Name}
		if i := slices.Index(ascendingTimeouts, field.Name); i >= 0 {
			fields = ascendingTimeouts[:i+1]
		}
		for _, value := range extremes {
			all = append(all, setting{fields, value})
		}
	}
	return all
}

// applyTo changes the struct at pointer, which belongs to the server id. Only c gets other timeouts,
// because a cluster in which all wait for ever rightly elects nobody.
func (s setting) applyTo(pointer any, id string) {
	if s.fields[0] == ascendingTimeouts[0] && id != "c" {
		return
	}
	for _, name := range s.fields {
		setNumber(reflect.ValueOf(pointer).Elem().FieldByName(name), s.value)
	}
}

func setNumber(v reflect.Value, number int64) {
	if v.CanInt() {
		v.SetInt(number)
	} else {
		v.SetUint(uint64(number))
	}
}

// isNamedIn reports whether an error names one of the setting's fields.
func (s setting) isNamedIn(err error) bool {
	text := strings.ToLower(strings.ReplaceAll(err.Error(), " ", ""))
	return slices.ContainsFunc(s.fields, func(field string) bool { return strings.Contains(text, strings.ToLower(field)) })
}

// sweep returns a trial for each setting of T. start starts a cluster with the setting.
func sweep[T any](name string, start func(*cluster, setting) error) (trials []trial) {
	for _, s := range settingsOf[T]() {
		trials = append(trials, trial{fmt.Sprint(name, ".", s.fields[len(s.fields)-1], "=", s.value), func(t *testing.T) {
			c := &cluster{t: t}
			if err := start(c, s); err == nil {
				c.live()
			} else if !s.isNamedIn(err) {
				t.Errorf("the refusal does not name the setting: %v", err)
			}
		}})
	}
	return trials
}

// onDisk gives a server the default stores.
func (c *cluster) onDisk(sv *server) { sv.node.Dir, sv.node.Store = c.t.TempDir(), raftnode.Store{} }

// These are the numbers that constructors take.
type (
	cacheArguments    struct{ Capacity int }
	snapshotArguments struct{ Retain int }
)

func TestSettings(t *testing.T) {
	runTrials(t, slices.Concat(
		sweep[raft.Config]("raft", func(c *cluster, s setting) error {
			return c.startNodes(func(sv *server) error { s.applyTo(sv.node.Raft, sv.node.ID); return nil })
		}),
		sweep[raft.ReloadableConfig]("reloaded", reload),
		sweep[raft.NetworkTransportConfig]("transport", func(c *cluster, s setting) error {
			return c.startNodes(func(sv *server) error { s.applyTo(&sv.transport, sv.node.ID); return nil })
		}),
		sweep[raftnode.Config]("raftnode", func(c *cluster, s setting) error {
			return c.startNodes(func(sv *server) error { c.onDisk(sv); s.applyTo(&sv.node, sv.node.ID); return nil })
		}),
		sweep[raftwal.Options]("raftwal", func(c *cluster, s setting) error {
			return c.startNodes(func(sv *server) (err error) {
				options := raftwal.Options{Dir: c.t.TempDir()}
				s.applyTo(&options, sv.node.ID)
				sv.node.Store.Log, err = raftwal.New(options)
				return err
			})
		}),
		sweep[cacheArguments]("LogCache", func(c *cluster, s setting) error {
			return c.startNodes(func(sv *server) (err error) {
				var args cacheArguments
				s.applyTo(&args, sv.node.ID)
				sv.node.Store.Stable = raft.NewInmemStore()
				sv.node.Store.Log, err = raft.NewLogCache(args.Capacity, sv.node.Store.Log)
				return err
			})
		}),
		sweep[snapshotArguments]("FileSnapshotStore", func(c *cluster, s setting) error {
			return c.startNodes(func(sv *server) (err error) {
				var args snapshotArguments
				s.applyTo(&args, sv.node.ID)
				sv.node.Store.Snapshots, err = raft.NewFileSnapshotStore(c.t.TempDir(), args.Retain, io.Discard)
				return err
			})
		}),
		sweep[raftgroups.Config]("raftgroups", func(c *cluster, s setting) error {
			return c.startHosts(func(config *raftgroups.Config) { s.applyTo(config, config.ID) })
		}),
		sweep[raft.Config]("Tune", func(c *cluster, s setting) error {
			return c.startHosts(func(config *raftgroups.Config) {
				config.Tune = func(_ string, conf *raft.Config) { s.applyTo(conf, config.ID) }
			})
		}),
	))
}

// reload gives a running cluster the setting, and checks that the getter returns it.
func reload(c *cluster, s setting) error {
	must(c.t, c.startNodes(func(*server) error { return nil }))
	c.serve()
	for i, node := range c.nodes {
		want := node.ReloadableConfig()
		s.applyTo(&want, ids[i])
		if err := node.ReloadConfig(want); err != nil {
			return err
		}
		if got := node.ReloadableConfig(); got != want {
			c.t.Errorf("the settings are %+v, want %+v", got, want)
		}
	}
	return nil
}
