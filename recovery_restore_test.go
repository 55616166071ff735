package raft

import "testing"

// An FSM without a usable state applies nothing, so RestoreBackup must not wait for it to catch up.
func TestRestoreBackupDoesNotWaitForAnUnusableFSM(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leadership
	sink, err := createSnapshot(NewInmemSnapshotStore(), entryID{100, l.term}, l.configs.latest(), l.trans)
	must(t, err)
	call := &restoreCall{sink: sink, savesOldState: true}
	l.fsmWork.unusableErr, l.commit = errBrokenFSM, l.appliedIndex()+1
	if l.saveOldState(call); call.savingOldStateSince.IsZero() {
		t.Error("the restore waits for the FSM to apply the committed entries")
	}
}
