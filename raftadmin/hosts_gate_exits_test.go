package raftadmin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// undigestedCounter is a rowCounter whose digest fails.
type undigestedCounter struct{ rowCounter }

func (*undigestedCounter) Digest() (string, func(context.Context) ([]byte, error)) {
	return "rows", func(context.Context) ([]byte, error) { return nil, errors.New("a defect") }
}

// expectOneMayRestart fails the test if the gate refuses all of the hosts.
func (f *virtualFleet) expectOneMayRestart(ids string) {
	r := f.report(ids)
	var refusals []error
	for _, id := range spell("%c", ids) {
		err := r.checkMayRestart(raft.ServerID(id))
		if err == nil {
			return
		}
		refusals = append(refusals, fmt.Errorf("%s: %w", id, err))
	}
	f.Errorf("no host may restart:\n%v", errors.Join(refusals...))
}

func TestHostGateLetsAFailingDigestBeMended(t *testing.T) {
	need.Slow(t)
	for name, groups := range map[string][]string{"dense": {"abcd"}, "sparse": {"abc", "bcd", "acd", "abd"}} {
		t.Run(name, func(t *testing.T) {
			onFleet(t, func(f *virtualFleet) {
				f.start("abcd")
				for _, ids := range groups {
					f.foundWithRows(ids, ids)
				}
				for _, id := range spell("%c", "abcd") {
					f.stop(id)
					f.boot(id)
					for _, group := range f.machine(id).Groups() {
						_, err := f.machine(id).Open(group, new(undigestedCounter))
						must(f.T, err)
					}
					time.Sleep(10 * time.Second)
				}
				time.Sleep(200 * time.Second)
				f.expectOneMayRestart("abcd")
			})
		})
	}
}

func TestHostGateLetsOneOfTwoHaltedHostsRestart(t *testing.T) {
	need.Slow(t)
	onFleet(t, func(f *virtualFleet) {
		f.start("abcde")
		for _, id := range spell("%c", "ab") {
			f.foundWithRows("g"+id, "abcde")
			f.write(id, "g"+id)
			must(f.T, f.machine(id).Node("g"+id).Shutdown(f.Context()))
			_, err := f.machine(id).Open("g"+id, &strictCounter{rowCounter{losesRows: true}})
			must(f.T, err)
		}
		time.Sleep(200 * time.Second)
		f.expectOneMayRestart("abcde")
	})
}

func TestHostGateEndsAHealthyRolloutQuietly(t *testing.T) {
	need.Slow(t)
	onFleet(t, func(f *virtualFleet) {
		f.start("abcde")
		for _, ids := range []string{"abc", "cde", "ade", "abcde"} {
			f.foundWithRows(ids, ids)
		}
		seen := map[string]bool{}
		for _, id := range spell("%c", "abcde") {
			start := time.Now()
			for ; ; time.Sleep(2 * time.Second) {
				r := f.report("abcde")
				err := r.checkMayRestart(raft.ServerID(id))
				if err == nil {
					break
				}
				for _, line := range append(r.Advice, err.Error()) {
					if !seen[line] && strings.Contains(line, "remove") {
						f.Errorf("a healthy host gets this advice: %s", line)
					}
					seen[line] = true
				}
				if time.Since(start) > 2*time.Minute {
					f.Fatalf("the rollout stalls at %s: %v", id, err)
				}
			}
			go f.upgrade(id, rowCounter{restoreTime: 3 * time.Second})
			time.Sleep(time.Second)
		}
		time.Sleep(time.Minute)
	})
}
