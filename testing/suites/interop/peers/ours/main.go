// This program is the test node, built with this repository's library.
package main

import (
	"context"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/testing/suites/interop/node"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

func main() {
	node.Main(node.Library{
		Open:           func(path string) (node.Store, error) { return raftboltdb.NewBoltStore(path) },
		DisablePreVote: func(c *raft.Config) { c.PreVoteDisabled = true },
		// The other libraries must tolerate the lease fields.
		Configure: func(c *raft.Config) { c.LeaseReads = true },
		Propose:   (*raft.Raft).Propose,
		NoEffect:  raft.ErrNoEffect,
		ClusterID: func(r *raft.Raft) uint64 { return uint64(r.Status().Cluster) },
		Guards: &node.Guards{
			SetVersion:     func(c *raft.Config, v uint64) { c.Version = v },
			RequireVersion: (*raft.Raft).RequireVersion,
			ErrOldVersion:  raft.ErrOldVersion,
			Compare:        compare,
			Describe:       describe,
		},
	})
}

func compare(r *raft.Raft, ctx context.Context) (control.Result, error) {
	c, err := r.CompareStates(ctx)
	res := control.Result{Equal: make([][]string, len(c.Equal)), Missing: map[string]string{}}
	for i, set := range c.Equal {
		for _, id := range set {
			res.Equal[i] = append(res.Equal[i], string(id))
		}
	}
	for id, why := range c.Missing {
		res.Missing[string(id)] = why
	}
	return res, err
}

func describe(r *raft.Raft) (required, compared uint64) {
	s := r.Status()
	if s.Comparison != nil {
		compared = s.Comparison.Index
	}
	return s.RequiredVersion, compared
}
