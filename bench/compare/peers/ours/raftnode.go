package main

import (
	"context"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftnode"
)

// openNode implements [hashi.OpenNode] with package raftnode.
func openNode(dir string, conf *raft.Config, servers []raft.Server, fsm raft.FSM) (*raft.Raft, func() error, error) {
	config := raftnode.Config{Dir: dir, Raft: conf}
	for _, s := range servers {
		config.Join = append(config.Join, string(s.Address))
		if s.ID == conf.LocalID {
			config.Advertise = string(s.Address)
		}
	}
	node, err := raftnode.Open(config, fsm)
	if err != nil {
		return nil, nil, err
	}
	return node.Raft, func() error { return node.Shutdown(context.Background()) }, nil
}
