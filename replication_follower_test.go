package raft

import (
	"errors"
	"strings"
	"syscall"
	"testing"
)

func TestUnusableRequestsAreRefused(t *testing.T) {
	h := headerFrom("n1")
	type unknownRequest struct{ *TimeoutNowRequest }
	for want, cmd := range map[string]any{
		errNoHeader.Error():       "text",
		errNoSnapshotData.Error(): &InstallSnapshotRequest{RPCHeader: h, SnapshotVersion: 1, Term: 3, LastLogIndex: 9, LastLogTerm: 3},
		"still starting":          &ForwardRequest{RPCHeader: h},
		"unexpected command":      unknownRequest{&TimeoutNowRequest{RPCHeader: h}},
	} {
		s := staged(t, "cluster 3")
		if got := s.answerOf("n2", cmd); !strings.Contains(got, want) {
			t.Errorf("%T gets %q, want %q", cmd, got, want)
		}
		s.expect("n2 Follower  term=2 last=2@2", "status n2")
	}
}

// Equal indexes and terms would make the two logs pass for equal (R24).
func TestRestartedLoneLeaderRefusesAnotherLeaderOfItsTerm(t *testing.T) {
	s := staged(t, "cluster 1").perform("apply n1 a", "crash n1", "start n1")
	s.expect("n1 led a single-server cluster in term 2", "deliver n2 n1 append term=2 prev=3@2 4@2 commit=4")
	s.expect("log=[1@1 2@2 3@2]", "disk n1")
}

// Requests arrive on the RPC channel, or directly from one of this package's transports.
func TestRequestWaitsUntilLoneLeaderHasStartedOver(t *testing.T) {
	for _, tt := range []struct{ before, want string }{
		{"run", "ok term=3 last=2"},
		{"fail n1 delete enospc", syscall.ENOSPC.Error()},
		{"fail n1 delete eio", "error: "},
		{"busy", errCantStartOver.Error()},
	} {
		for _, isDirect := range []bool{false, true} {
			s := staged(t, "cluster 1")
			n := s.node("n1")
			if tt.before == "busy" {
				s.perform("holdfsm n1", "snapshot n1")
			} else {
				s.perform(tt.before)
			}
			req := &AppendEntriesRequest{RPCHeader: headerFrom("n2"), Term: 3, PrevLogEntry: 1, PrevLogTerm: 1, Entries: []*Log{{Index: 2, Term: 3}}}
			answers := make(chan RPCResponse, 1)
			if isDirect {
				n.step(&appendRequestEvent{req: req, reply: responseChan(answers), from: new(inbox)})
			} else {
				n.step(RPC{Command: req, RespChan: answers})
			}
			if got := s.awaitAnswer(req, answers); !strings.Contains(got, tt.want) {
				t.Errorf("%s, direct: %t: the answer is %q, want %q", tt.before, isDirect, got, tt.want)
			}
		}
	}
}

func TestUndecodableConfigurationIsRefused(t *testing.T) {
	s := staged(t, "cluster 3")
	got := s.answerOf("n2", &AppendEntriesRequest{RPCHeader: headerFrom("n1"), Term: 2, PrevLogEntry: 2, PrevLogTerm: 2,
		Entries: []*Log{{Index: 3, Term: 2, Type: LogConfiguration, Data: []byte("garbage")}}})
	if !strings.HasPrefix(got, "error: ") {
		t.Errorf("the answer is %q", got)
	}
	s.expect("n2 Follower  term=2 last=2@2", "status n2")
}

// The follower has entry 3 of a deposed leader, and its failing store keeps it from replacing that.
func TestOutageCommitsOnlyVerifiedEntries(t *testing.T) {
	s := staged(t, "cluster 3").perform("deliver n1 n2 append term=2 prev=2@2 3@2 commit=2", "run")
	n := s.node("n2").raft
	n.storeOutage = &storeOutage{err: errors.New("no space")}
	if s.perform("deliver n3 n2 append term=3 prev=2@2 3@3 commit=3", "run"); n.commit != 2 || n.log.last != (entryID{3, 2}) {
		t.Errorf("the commit index is %d, and the log ends at %v", n.commit, n.log.last)
	}
}
