package conformance

import (
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file supports the tests of the conformance suites. Those tests plant a bug in an
// implementation, and name the checks that must find it. rafttest's check_apply_test.go
// shows that correct implementations pass.

// A Fault is a faulty implementation.
type Fault struct {
	Name  string
	Suite Suite
	Found map[string]string // maps a check's name to text that its findings must contain

	// For an implementation that hangs, Limit is the check's timeout (CheckLimit if 0), and
	// Release unblocks the implementation afterwards.
	Limit   time.Duration
	Release func()
}

// TestFaults fails t unless the named checks find each fault.
func TestFaults(t *testing.T, faults []Fault) {
	for _, f := range faults {
		t.Run(f.Name, func(t *testing.T) {
			limit := CheckLimit
			if f.Limit != 0 {
				t.Parallel()
				limit = f.Limit
			}
			if f.Release != nil {
				defer f.Release()
			}
			left := len(f.Found)
			for _, c := range f.Suite {
				want, ok := f.Found[c.Name]
				if !ok {
					continue
				}
				left--
				v := Examine(c, t.TempDir(), limit)
				if got := strings.Join(v.Findings, "\n"); !strings.Contains(got, want) {
					t.Errorf("%s says %q (skipped: %s), want something with %q", c.Name, got, v.Skipped, want)
				}
			}
			if left != 0 {
				t.Errorf("%d of the expected checks do not exist in the suite", left)
			}
		})
	}
}

// OpenInmem returns n in-memory transports that can all reach each other.
func OpenInmem(n int, timeout time.Duration) ([]raft.Transport, error) {
	var all []raft.Transport
	for range n {
		_, trans := raft.NewInmemTransportWithTimeout("", timeout)
		for _, peer := range all {
			peer.(*raft.InmemTransport).Connect(trans.LocalAddr(), trans)
			trans.Connect(peer.LocalAddr(), peer)
		}
		all = append(all, trans)
	}
	return all, nil
}
