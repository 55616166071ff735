package raftadmin

import (
	"fmt"

	"github.com/hashicorp/raft/internal/protocol/health"
)

// This file says what to do about a member with a damaged file.

const damage = health.FileDamaged | health.LogUnreadable

func (v *view) adviseDamage(s *Server) string {
	return fmt.Sprintf("Check the disk of %s: %s. If the log is damaged, stop the server and start it on a new directory.", s.ID, s.State)
}
