// Package addressof finds the address at which to call a server.
package addressof

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
)

// Leader returns the address of the leader that a status names, or "" if it names none. That is the
// advertised address, unless only the configured one names a host.
func Leader(s raft.Status) raft.ServerAddress {
	for _, m := range s.Members {
		if m.ID == s.Leader.ID && dial.IsOnlyBound(s.Leader.Address, m.Address) {
			return m.Address
		}
	}
	return s.Leader.Address
}
