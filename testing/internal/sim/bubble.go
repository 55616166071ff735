package sim

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// hungAfter is the real time after which a simulation prints a warning that it may be deadlocked.
const hungAfter = 3 * time.Minute

// RunBubble is like [synctest.Test], but returns an error instead of panicking or ending the
// calling goroutine, so that the caller can still produce a report.
func RunBubble(t *testing.T, seed uint64, f func(*testing.T)) error {
	defer time.AfterFunc(hungAfter, func() {
		fmt.Fprintf(os.Stderr, "rafttest: the simulation of seed %d has taken %v; if it never ends, look for a mutex that is never unlocked, which stops virtual time\n",
			seed, hungAfter)
	}).Stop()
	err := errors.New("rafttest: the test has failed within the simulation, by FailNow or a data race: see above")
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer func() {
			if v := recover(); v != nil {
				err = fmt.Errorf("rafttest: goroutines are left behind, for example an Apply that never returns or a goroutine that the FSM never stops: %v", v)
			}
		}()
		synctest.Test(t, f)
		err = nil
	}()
	<-done
	return err
}
