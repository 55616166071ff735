package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/debug"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// main lists the written histories, or runs one history and prints its verdict or score.
func main() {
	list := flag.Bool("list", false, "list the written histories")
	id := flag.String("run", "", "run the written history with this ID, or play this line of words")
	noisy := flag.Bool("log", false, "write what the library logs to standard error")
	flag.Parse()
	log := io.Discard
	if *noisy {
		log = os.Stderr
	}
	if *list {
		finish(describe())
	}
	if h, err := words.Parse(*id); err == nil {
		inVirtualTime(func() { panic(play(func(s *stage) { finish(playWords(s, h)) }, log).Detail) })
	}
	h, ok := find(histories(), *id)
	if !ok {
		fmt.Fprintf(os.Stderr, "no history %q\n", *id)
		os.Exit(1)
	}
	run := func(s *stage) { h.run(newDeployment(s)) }
	if _, ok := find(inRealTime, *id); ok {
		v := play(run, log)
		v.Wait = 0 // a real time says more about the machine than about the library
		finish(v)
	}
	inVirtualTime(func() { finish(play(run, log)) })
}

// finish prints the program's result and exits, whatever the library has left running.
func finish(result any) {
	if err := json.NewEncoder(os.Stdout).Encode(result); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// inVirtualTime calls run in a synctest bubble, which only a test can create. It uses one thread,
// because in virtual time further threads mostly spin.
func inVirtualTime(run func()) {
	runtime.GOMAXPROCS(1)
	debug.SetGCPercent(400)
	test := func(t *testing.T) { synctest.Test(t, func(*testing.T) { run() }) }
	all := func(string, string) (bool, error) { return true, nil }
	testing.Main(all, []testing.InternalTest{{Name: "history", F: test}}, nil, nil)
}

func describe() (list []verdict.History) {
	for _, h := range histories() {
		list = append(list, verdict.History{ID: h.id, Line: h.line})
	}
	return list
}
