//go:build linux

package main

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
)

func TestMain(m *testing.M) {
	serveIfChild()
	m.Run()
}

func TestProcesses(t *testing.T) {
	need.Slow(t)
	o := options{Groups: 20, Time: 200 * time.Millisecond, Silence: 500 * time.Millisecond}
	if err := run(o, t.TempDir(), []string{"faults", "kill", "write"}, t.Output()); err != nil {
		t.Fatal(err)
	}
}

func TestOnlyLinearizableHistoriesPass(t *testing.T) {
	for _, tt := range []struct {
		name      string
		overlaps  bool // the operation begins before the first increment has returned 1
		writes    bool
		value     int64
		isCorrect bool
	}{
		{"read", false, false, 1, true},
		{"stale read", false, false, 0, false},
		{"concurrent read", true, false, 0, true},
		{"invented increment", false, false, 2, false},
		{"increment", false, true, 2, true},
		{"lost increment", true, true, 1, false},
	} {
		var h history
		first, floor := h.begin(true), int64(0)
		if tt.overlaps {
			floor = h.begin(tt.writes)
		}
		if err := h.end(true, first, 1); err != nil {
			t.Fatal(err)
		}
		if !tt.overlaps {
			floor = h.begin(tt.writes)
		}
		if err := h.end(tt.writes, floor, tt.value); errors.Is(err, errNotLinearizable) == tt.isCorrect {
			t.Errorf("%s: the history returned %v, want linearizable = %t", tt.name, err, tt.isCorrect)
		}
	}
}
