package raft

import (
	"testing"

	"github.com/hashicorp/raft/internal/private"
)

type serviceOfVersion3 struct{ private.Service }

func (serviceOfVersion3) StateVersion() uint64 { return 3 }

// After a start of all servers, a new leader's state may lack the command that raised its version.
func TestNewLeaderReportsNoStateVersion(t *testing.T) {
	var s shared
	s.service.Store(new(private.Service(serviceOfVersion3{})))
	if got := s.stateVersion(&status{state: Leader, commit: 5, readIndex: 9}); got != nil {
		t.Errorf("before its first commit, the leader reports version %d", *got)
	}
	if got := s.stateVersion(&status{state: Leader, commit: 9, readIndex: 9}); got == nil || *got != 3 {
		t.Errorf("after its first commit, the leader reports %v", got)
	}
}
