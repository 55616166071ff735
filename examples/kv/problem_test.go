package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// problemOf reports the outcome "none" only if the error guarantees that the write had no effect.
func TestProblems(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want string
	}{
		{raft.ErrNotLeader, "503 none"},
		{fmt.Errorf("wrapped: %w", raft.ErrNotLeader), "503 none"},
		{raft.ErrEnqueueTimeout, "503 none"},
		{raft.ErrLeadershipTransferInProgress, "503 none"},
		{raft.ErrLeadershipLost, "503 unknown"},
		{raft.ErrRaftShutdown, "503 unknown"},
		{raft.ErrAbortedByRestore, "503 unknown"},
		{context.DeadlineExceeded, "503 unknown"},
		{errors.New("anything else"), "503 unknown"},
		{&http.MaxBytesError{Limit: 1}, "413 none"},
		{raft.ErrEntryTooLarge, "413 none"},
		{badRequest("x"), "400 none"},
		{notFound("x"), "404 none"},
		{unavailable("x"), "503 none"},
	} {
		p := problemOf(tt.err)
		if got := fmt.Sprint(p.status, " ", p.outcome); got != tt.want {
			t.Errorf("%v: %s, want %s", tt.err, got, tt.want)
		}
	}
}

// A cancelled write is answered with 503, and not with the 200 that net/http sends by default.
func TestCancelledRequestIsAnswered(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	w := httptest.NewRecorder()
	writeProblem(w, httptest.NewRequest("PUT", "/", nil).WithContext(ctx), ctx.Err())
	if w.Code != 503 || !strings.Contains(w.Body.String(), outcomeUnknown) {
		t.Errorf("the response is %d %s, want 503 with an unknown outcome", w.Code, w.Body)
	}
}

func TestProblemNamesUnknownOutcome(t *testing.T) {
	const phrase = "may or may not have been applied"
	for _, tt := range []struct {
		method string
		err    error
		want   bool
	}{
		{"PUT", raft.ErrLeadershipLost, true},
		{"DELETE", raft.ErrLeadershipLost, true},
		{"POST", raft.ErrLeadershipLost, true},
		{"PUT", raft.ErrNotLeader, false},
		{"GET", raft.ErrLeadershipLost, false}, // a read has no outcome, because it changes nothing
	} {
		w := httptest.NewRecorder()
		writeProblem(w, httptest.NewRequest(tt.method, "/", nil), tt.err)
		if got := strings.Contains(w.Body.String(), phrase); got != tt.want {
			t.Errorf("%s, %v: %s", tt.method, tt.err, w.Body)
		}
		if w.Header().Get("Retry-After") == "" {
			t.Errorf("%s, %v: the response has no Retry-After header", tt.method, tt.err)
		}
	}
}
