// This program runs one test of the seams suite on one Raft library, which the build's -modfile
// selects. A test, called a history, takes a cluster through ordinary events in virtual time, such
// as a server that joins. The servers have their own stores, FSMs and transports, called parts,
// which record every call from the library on a timeline.
//
// The program then checks facts against the timeline, and prints a finding for each. A fact is a
// behaviour on which a part may rely, such as the order of two calls. The onlooker supplies further
// facts: it calls the library's getters and reads the stores, from inside the FSM and at other
// moments, to check that they agree. The values that it reads at one moment are a sight. Each
// history runs at three paces: as it is, with a slow disk on the leader, and with one on a
// follower.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"testing"
	"testing/synctest"
)

// main lists the histories, or runs one history and prints its findings.
func main() {
	list := flag.Bool("list", false, "list the histories")
	name := flag.String("run", "", "go through the history with this name")
	timeline := flag.Bool("timeline", false, "write the timeline, and what the library logs, to standard error")
	flag.Parse()
	var names []string
	for _, h := range histories {
		for _, p := range paces {
			names = append(names, h.name+p.name)
		}
	}
	if *list {
		write(names)
		return
	}
	i := slices.Index(names, *name)
	if i < 0 {
		fmt.Fprintf(os.Stderr, "no history %q\n", *name)
		os.Exit(1)
	}
	// Virtual time needs a synctest bubble, which only a test can create.
	test := func(t *testing.T) {
		synctest.Test(t, func(*testing.T) {
			log := io.Discard
			if *timeline {
				log = os.Stderr
			}
			write(histories[i/len(paces)].through(paces[i%len(paces)], log))
			os.Exit(0) // a library may leave goroutines behind
		})
	}
	all := func(string, string) (bool, error) { return true, nil }
	testing.Main(all, []testing.InternalTest{{Name: "history", F: test}}, nil, nil)
}

func write(v any) {
	if err := json.NewEncoder(os.Stdout).Encode(v); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
