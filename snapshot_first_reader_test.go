package raft

import (
	"io"
	"strings"
	"testing"
	"time"
)

// durableOddServer makes an oddServer's FSM a DurableFSM.
type durableOddServer struct{ *oddServer }

func (s durableOddServer) LastDurable() (index, term uint64, err error) {
	defer s.step()()
	return s.live.Index, s.live.Term, nil
}

func (s durableOddServer) RestoreAt(r io.ReadCloser, _, _ uint64) error { return s.Restore(r) }

func TestRestoreGetsTheFirstReader(t *testing.T) {
	for name, habits := range map[string]storeHabits{
		"listed":   {readsOnce: true},
		"unlisted": {readsOnce: true, listsLive: true},
	} {
		for _, kind := range []string{"plain", "durable"} {
			withOddServer(t, name+"/"+kind, habits, func(t *testing.T, s *oddServer) {
				if kind == "durable" {
					s.fsm = durableOddServer{s}
				}
				s.start()
				s.send(2, 3)
				must(t, s.install())
				s.expectAll()
			})
		}
	}
	withOddServer(t, "a user's snapshot", storeHabits{readsOnce: true, listsLive: true}, func(t *testing.T, s *oddServer) {
		must(t, RecoverCluster(s.conf, nil, s, s, s, addrTransport{}, Configuration{Servers: oddMembers.Servers[1:]}))
		s.start()
		<-s.raft.LeaderCh()
		must(t, s.raft.Apply(nil, 0).Error())
		must(t, s.raft.Restore(&SnapshotMeta{Version: 1, Size: 2}, strings.NewReader("23"), 0))
	})
}

// The node shuts down at each step of an install, so that some readers never reach the FSM. Those
// that do are left open by it.
func TestFirstReaderIsAlwaysClosed(t *testing.T) {
	for at, isLast := 1, false; !isLast; at++ {
		isLast = true
		withOddServer(t, "unlisted", storeHabits{listsLive: true}, func(t *testing.T, s *oddServer) {
			s.start()
			s.send(2, 3)
			steps, end := 0, s.step()
			s.onStep = func() {
				if steps++; steps == at {
					s.raft.Shutdown()
				}
			}
			end()
			_ = s.install()
			time.Sleep(time.Second)
			s.stop()
			if isLast = steps < at; s.openReaders != 0 {
				t.Errorf("after a shutdown at step %d, %d readers are open", at, s.openReaders)
			}
		})
	}
}
