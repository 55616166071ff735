// Mutants checks that the tests of this repository detect bugs. It plants small faults
// in the code, one at a time, and runs the tests. The faults are listed in mutants.txt, and
// the sources on disk are not modified.
//
//	go run ./tools/mutants                          # all mutants
//	go run ./tools/mutants -run read                # mutants whose name or file matches
//	go run ./tools/mutants -tests '^TestExplore$'   # only these tests of the root package
//	go run ./tools/mutants -simulate                # also look for more that TestSim catches
//
// The command prints which test caught each fault, and fails if a fault survived. It records
// these tests in hints.txt, and the next run tries them first. Commit that file when it
// changes. The command also fails if TestSim no longer catches a fault in simulated.txt by itself.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"runtime"
	"slices"
	"sync"
	"time"
)

func main() {
	which := flag.String("run", "", "only mutants whose name or file matches this regular expression")
	tests := flag.String("tests", "", "run only the root package's tests whose name matches this regular expression, without -short")
	parallel := flag.Int("parallel", runtime.NumCPU(), "how many mutants are tested in parallel")
	simulatesAll := flag.Bool("simulate", false, "run TestSim on every mutant, and add those that it catches to simulated.txt")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := check(ctx, *which, *tests, *parallel, *simulatesAll); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// check tests the mutants, and returns an error if one survives. The parameter "which" is a regular
// expression that selects the mutants. The parameter "tests" is a regular expression that selects
// the tests; if it is empty, all tests run.
func check(ctx context.Context, which, tests string, parallel int, simulatesAll bool) error {
	match, err := regexp.Compile(which)
	if err != nil {
		return err
	}
	root, err := moduleRoot(ctx)
	if err != nil {
		return err
	}
	listed, err := parse(list)
	if err != nil {
		return err
	}
	all := slices.DeleteFunc(slices.Clone(listed), func(m mutant) bool { return !match.MatchString(m.name) && !match.MatchString(m.file) })
	dir, err := os.MkdirTemp("", "mutants")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	start := time.Now()
	l, err := newLab(root, dir, tests, all)
	if err != nil {
		return err
	}
	l.simulatesAll = simulatesAll
	n := testAll(ctx, l, all, parallel)
	fmt.Printf("\n%d mutants, %d caught, %d survived, %d could not be tested, %v\n",
		len(all), len(all)-n.survived-n.broken, n.survived, n.broken, time.Since(start).Round(time.Second))
	if tests == "" {
		fmt.Printf("TestSim catches %d by itself, and has lost %d\n", n.simulated, n.lost)
	}
	if err := errors.Join(l.hints.save(listed), l.simulated.save(listed)); err != nil {
		return err
	}
	switch {
	case n.survived+n.broken > 0 || len(all) == 0:
		return errors.New("not all mutants were caught")
	case n.lost > 0:
		return fmt.Errorf("the simulator has become weaker: mend it, or say why and delete those mutants from %s", simulatedFile)
	}
	return ctx.Err()
}

// tally counts the mutants by their results.
type tally struct {
	survived, broken int
	simulated        int // caught by TestSim
	lost             int // on TestSim's list, but not caught by it
}

// testAll tests the mutants concurrently, and prints one line for each. The argument parallel
// limits how many run at once.
func testAll(ctx context.Context, l *lab, all []mutant, parallel int) (n tally) {
	var mu sync.Mutex
	var group sync.WaitGroup
	slots := make(chan struct{}, max(parallel, 1))
	for _, m := range all {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			start := time.Now()
			r, err := l.test(ctx, m)
			mu.Lock()
			defer mu.Unlock()
			verdict := n.add(m, r, err, l.seedsFor(m) == seedsToKeep)
			fmt.Printf("%-38s %-5s %4.0fs  %s\n", m.name, m.rules, time.Since(start).Seconds(), verdict)
		})
	}
	group.Wait()
	return n
}

// add counts a mutant's result, and describes it. isListed says that TestSim should have caught it.
func (n *tally) add(m mutant, r result, err error, isListed bool) (verdict string) {
	switch {
	case err != nil:
		n.broken++
		return "NOT TESTED: " + err.Error()
	case r.seeds > 0:
		n.simulated++
		return fmt.Sprintf("TestSim, within %d seeds", r.seeds)
	case r.caughtBy == "":
		n.survived++
		return "SURVIVED: " + m.what
	case isListed:
		n.lost++
		return r.caughtBy + "; LOST BY TestSim"
	}
	return r.caughtBy
}
