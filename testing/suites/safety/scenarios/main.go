package main

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

// scenario is one hazard to test, with its ID and a one-line description. If the run function returns normally, the
// library is safe. To report any other verdict, the function calls a method such as stage.violated or stage.hangs.
// Those methods do not return.
type scenario struct {
	id, line string
	run      func(*stage)
}

// main lists the scenarios, or runs one scenario and prints its verdict.
func main() {
	list := flag.Bool("list", false, "list the scenarios")
	id := flag.String("run", "", "run the scenario with this ID")
	noisy := flag.Bool("log", false, "write what the library logs to standard error")
	flag.Parse()
	log := io.Discard
	if *noisy {
		log = os.Stderr
	}
	var out any
	if *list {
		out = describe()
	} else {
		s, ok := find(*id)
		if !ok {
			fmt.Fprintf(os.Stderr, "no scenario %q\n", *id)
			os.Exit(1)
		}
		out = play(s.run, log)
	}
	if err := json.NewEncoder(os.Stdout).Encode(out); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func describe() []verdict.Scenario {
	var list []verdict.Scenario
	for _, s := range all() {
		list = append(list, verdict.Scenario{ID: s.id, Line: s.line})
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

// all returns the scenarios in the order of the results table: by the letter of their ID, starting with S for safety,
// and then by number.
func all() []scenario {
	list := slices.Concat(safety, votes, reads, snapshots, liveness, replication, membership,
		lifecycle, storage, snapshotFiles, hostile, surface)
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
	kind = strings.IndexByte("SLDPFAH", id[0])
	digits := strings.TrimRight(id[1:], "abcdefghijklmnopqrstuvwxyz")
	number, _ = strconv.Atoi(digits)
	return kind, number, id[1+len(digits):]
}
