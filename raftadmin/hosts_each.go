package raftadmin

import (
	"fmt"
	"sync"
	"time"
)

// This file has the helpers for the raftctl commands that repeat an action for every Raft group on
// a set of hosts.

// progressInterval is how often a command that works on all groups prints its progress.
const progressInterval = 2 * time.Second

// forEach calls do for each group, with at most atOnce calls at a time, and returns the errors by
// group. It prints its progress.
func (c *command) forEach(groups []string, atOnce int, do func(group string) error) map[string]error {
	var (
		mu       sync.Mutex
		calls    sync.WaitGroup
		failures = map[string]error{}
		done     = 0
		printed  = time.Now()
		slots    = make(chan struct{}, atOnce)
	)
	for _, group := range groups {
		slots <- struct{}{}
		calls.Go(func() {
			err := do(group)
			mu.Lock()
			defer mu.Unlock()
			<-slots
			if err != nil {
				failures[group] = err
			}
			if done++; done == len(groups) || time.Since(printed) >= progressInterval {
				printed = time.Now()
				printLine(c.errors, "%d of %s done, %d failed", done, formatGroupCount(len(groups)), len(failures))
			}
		})
	}
	calls.Wait()
	return failures
}

// reportFailures prints the error of each group in which a command has failed, and returns an error
// if any group has failed.
func (c *command) reportFailures(failures map[string]error) error {
	for _, group := range sortedKeys(failures) {
		fmt.Fprintf(c.errors, "group %s: %s\n", shellQuote(group), indented(failures[group]))
	}
	if len(failures) > 0 {
		return fmt.Errorf("%s failed: see above", formatGroupCount(len(failures)))
	}
	return nil
}
