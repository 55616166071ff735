package raft

import "testing"

// After a start of all servers, a new leader's state may lack the command that raised its version.
func TestNewLeaderReportsNoStateVersion(t *testing.T) {
	var v versions
	v.askState.Store(new(func() uint64 { return 3 }))
	if got := v.ofState(&status{state: Leader, commit: 5, readIndex: 9}); got != nil {
		t.Errorf("before its first commit, the leader reports version %d", *got)
	}
	if got := v.ofState(&status{state: Leader, commit: 9, readIndex: 9}); got == nil || *got != 3 {
		t.Errorf("after its first commit, the leader reports %v", got)
	}
}
