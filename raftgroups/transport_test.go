package raftgroups_test

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

func TestTransportConforms(t *testing.T) {
	rafttest.CheckTransport(t, func(n int, timeout time.Duration) (all []raft.Transport, err error) {
		for range n {
			shared, err := raft.NewTCPTransportWithLogger("127.0.0.1:0", nil, 0, timeout, hclog.NewNullLogger())
			if err != nil {
				return nil, err
			}
			t.Cleanup(func() { shared.Close() })
			group, err := shared.Group("g")
			if err != nil {
				return nil, err
			}
			all = append(all, group)
		}
		return all, nil
	})
}
