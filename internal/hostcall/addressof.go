package hostcall

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
)

// This file finds the address at which to call a server.

// AddressOfLeader returns the address of the leader that a status names, or "" if it names none. That is the
// advertised address, unless only the configured one names a host.
func AddressOfLeader(s raft.Status) raft.ServerAddress {
	return member(s, s.Leader.ID, s.Leader.Address)
}

// AddressOfServer returns the address of the server that has reported a status, by the same rule.
func AddressOfServer(s raft.Status) raft.ServerAddress { return member(s, s.ID, s.Address) }

func member(s raft.Status, id raft.ServerID, advertised raft.ServerAddress) raft.ServerAddress {
	for _, m := range s.Members {
		if m.ID == id && dial.IsOnlyBound(advertised, m.Address) {
			return m.Address
		}
	}
	return advertised
}
