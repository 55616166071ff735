package layout

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
)

// This file checks a node's settings for the packages that store something before they call
// raft.NewRaft. A refused start must leave nothing that keeps the corrected one from working.

// CheckSettings returns the error that raft.NewRaft would find in conf on a server at the given address.
// LocalID and the address may be empty if they are not known yet.
func CheckSettings(conf raft.Config, address raft.ServerAddress) error {
	if conf.LocalID == "" {
		conf.LocalID, conf.Coordinator, address = "unknown", nil, ""
	}
	err := raft.ValidateConfig(&conf)
	switch {
	case err != nil && hasUnsetField(&conf):
		return fmt.Errorf("%w: start the raft.Config from raft.DefaultConfig(), and change only the fields that you need", err)
	case err == nil && conf.ProtocolVersion < 3 && address != "" && string(conf.LocalID) != string(address):
		return fmt.Errorf("when running with ProtocolVersion < 3, LocalID must be set to the network address, %s", address)
	}
	return err
}

// hasUnsetField reports whether a field is zero that is not valid as zero.
func hasUnsetField(c *raft.Config) bool {
	return slices.Contains([]int64{
		int64(c.ProtocolVersion), int64(c.MaxAppendEntries), int64(c.HeartbeatTimeout), int64(c.ElectionTimeout),
		int64(c.LeaderLeaseTimeout), int64(c.CommitTimeout), int64(c.SnapshotInterval),
	}, 0)
}
