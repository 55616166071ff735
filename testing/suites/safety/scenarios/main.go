package main

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// scenario is one hazard to test, with its ID and a one-line description. If the run function
// returns normally, the library is safe. To report any other verdict, the function calls a method
// such as stage.violated or stage.hangs. Those methods do not return.
type scenario struct {
	id, line string
	run      func(*stage)
}

// main lists the scenarios, or runs one scenario and prints its verdict.
func main() {
	list := flag.Bool("list", false, "list the scenarios")
	id := flag.String("run", "", "run the scenario with this ID, or play this line of words")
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
	s, ok := find(*id)
	switch {
	case !ok:
		fmt.Fprintf(os.Stderr, "no scenario %q\n", *id)
		os.Exit(1)
	case isInVirtualTime(s.id):
		inVirtualTime(func() { finish(play(s.run, log)) })
	default:
		v := play(s.run, log)
		v.Wait = 0 // a real time says more about the machine than about the library
		finish(v)
	}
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

func describe() []verdict.Scenario {
	var list []verdict.Scenario
	for _, s := range all() {
		list = append(list, verdict.Scenario{ID: s.id, Line: s.line, IsHistory: isHistory(s.id)})
	}
	return list
}

func find(id string) (scenario, bool) {
	for _, s := range all() {
		if s.id == id {
			return s, true
		}
	}
	return scenario{}, false
}

// all returns the scenarios in the order of the results table: by the letter of their ID, starting
// with S for safety, and then by number.
func all() []scenario {
	list := slices.Concat(safety, votes, reads, snapshots, liveness, replication, membership,
		lifecycle, storage, commitTracking, snapshotFiles, hostile, surface, histories())
	slices.SortStableFunc(list, func(a, b scenario) int {
		ka, na, ra := order(a.id)
		kb, nb, rb := order(b.id)
		return cmp.Or(cmp.Compare(ka, kb), cmp.Compare(na, nb), cmp.Compare(ra, rb))
	})
	return list
}

// order splits an ID such as S14b into sort keys: the rank of its first letter, its number,
// and the suffix.
func order(id string) (kind, number int, rest string) {
	kind = strings.IndexByte("SLDPFAHOW", id[0])
	digits := strings.TrimRight(id[1:], "abcdefghijklmnopqrstuvwxyz")
	number, _ = strconv.Atoi(digits)
	return kind, number, id[1+len(digits):]
}
