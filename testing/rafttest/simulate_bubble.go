package rafttest

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/race"
)

// This file makes sure that the seed is reported even if a simulation hangs, panics or leaks goroutines.

// hungAfter is the real time after which a simulation prints a warning that it may be deadlocked.
const hungAfter = 3 * time.Minute

// runBubble is like [synctest.Test], but returns an error instead of panicking or ending the calling
// goroutine, so that the caller can still produce a report.
func runBubble(t *testing.T, seed uint64, f func(*testing.T)) error {
	defer time.AfterFunc(hungAfter, func() {
		fmt.Fprintf(os.Stderr, "rafttest: the simulation of seed %d has taken %v; if it never ends, look for a lock that is not given back: virtual time waits for it\n",
			seed, hungAfter)
	}).Stop()
	err := errors.New("rafttest: the test has failed within the simulation, by FailNow or a data race: see above")
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("rafttest: goroutines are left behind, such as an Apply that never returns, or one that nobody ends: %v", v)
			}
		}()
		race.Synctest(t, f)
		err = nil
	}()
	<-done
	return err
}

// panicked adds the seed, the server and the entries to a panic of the user's FSM. It must be deferred.
func (f *simFSM) panicked(call string, entries ...*raft.Log) {
	v := recover()
	if v == nil {
		return
	}
	for _, e := range entries {
		call += " " + entryString(e)
	}
	panic(fmt.Sprintf("seed %d, server %s, %s: %v", f.journal.seed, f.name(), call, v))
}
