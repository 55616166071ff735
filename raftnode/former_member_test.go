package raftnode_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A server that has lost its disk is admitted, although only one server on its list is still a
// member. Another one was removed, and keeps running.
func TestFormerMemberDoesNotBlockAdmission(t *testing.T) {
	for name, missesRemoval := range map[string]bool{"restarted after its removal": false, "down during its removal": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, 2, 4)
				defer w.end()
				for _, s := range w.servers {
					s.start()
				}
				w.check()
				all := w.servers
				former, member, wiped := all[0], all[1], all[2]
				if missesRemoval {
					former.crash()
				}
				time.Sleep(time.Minute)
				if err := member.node.HaveServerRemoved(t.Context(), raft.ServerID(former.id)); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)
				former.crash()
				former.start()
				wiped.crash()
				wiped.wipe()
				w.servers = all[:3] // the join list
				wiped.start()
				w.servers = all
				time.Sleep(time.Minute)
				if wiped.node.LastIndex() == 0 {
					t.Fatal("the server is not admitted within a minute")
				}
				w.expectWritesWith(member, wiped)
			})
		})
	}
}
