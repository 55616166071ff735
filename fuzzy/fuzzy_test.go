package fuzzy

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

var (
	hours    = flag.Float64("hours", 0, "virtual hours to simulate; 0 means a short run")
	first    = flag.Uint64("first", 1, "the first seed")
	minutes  = flag.Float64("minutes", 5, "virtual minutes of faults in each seed")
	nodes    = flag.Int("nodes", 0, "voters at the start; 0 means mostly five, sometimes three or seven")
	groups   = flag.Bool("groups", false, "batch heartbeats in every seed, as hosts of many groups do")
	light    = flag.Bool("light", false, "few calls and faults, and long timeouts: more virtual hours for the same CPU time")
	workers  = flag.Int("workers", 2, "how many processes run seeds in parallel")
	failures = flag.String("failures", "failures", "the directory for the reports of failed seeds")
	seed     = flag.Uint64("seed", 0, "run only this seed, and print its events")
	isPlayer = flag.Bool("player", false, "internal: marks the child processes that TestFuzz, TestIdentity and TestRestores start")
	nodeLogs = flag.Bool("nodelogs", false, "with -seed: show the logs of the nodes, too")
)

// TestSeed runs the seed that -seed names. The seed does not fix the order of simultaneous
// events, so reproducing a failure may take a few tries: use -count=20.
func TestSeed(t *testing.T) {
	if *seed == 0 {
		t.Skip("needs -seed, to replay one seed; TestFuzz runs many")
	}
	logger := hclog.NewNullLogger()
	if *nodeLogs {
		logger = hclog.New(&hclog.LoggerOptions{Output: os.Stdout, Level: hclog.Debug, TimeFormat: "04:05.000"})
	}
	begin := time.Now()
	o := run(t, *seed, settings{span(), *nodes, os.Stdout, logger, *groups, *light})
	fmt.Printf("%v virtual, %v real\n%v\n%+v\n", o.Virtual, time.Since(begin), &o.Counts, o.Searches)
	for _, f := range o.Failures {
		t.Errorf("%s: %s", f.Property, f.Detail)
	}
}

func span() time.Duration { return time.Duration(*minutes * float64(time.Minute)) }

// TestFuzz runs seeds until they add up to the requested virtual hours. It fails if any seed
// violates a property, and also if some kind of fault or event never occurred.
func TestFuzz(t *testing.T) {
	wanted := time.Duration(*hours * float64(time.Hour))
	if wanted == 0 {
		wanted = time.Duration(shortRun * float64(time.Hour))
	}
	begin := time.Now()
	long := *hours >= shortRun || *hours == 0 && !raceEnabled
	isEnough := func(sum *total) bool { // the run is extended if a rare event has not occurred yet
		return sum.virtual >= 6*wanted || sum.virtual >= wanted && (!long || len(sum.missing()) == 0)
	}
	sum := playAll(t, "", *failures, isEnough, func(sum *total) { fmt.Println(sum.progress(time.Since(begin))) })
	fmt.Println(sum.summary(time.Since(begin), childrenCPU()))
	if missing := sum.missing(); long && len(missing) > 0 {
		t.Errorf("no seed had any %s", strings.Join(missing, ", "))
	}
}

// playAll runs seeds in child processes, and reports the progress every few seconds. The parameter
// kind is a key of historyKinds, or empty for the seeds of TestFuzz. Reports of failures are
// written to dir.
func playAll(t *testing.T, kind, dir string, isEnough func(*total) bool, tell func(*total)) *total {
	var mu sync.Mutex
	sum, next := new(total), *first
	take := func() (seed uint64, more bool) {
		mu.Lock()
		defer mu.Unlock()
		next++
		return next - 1, !isEnough(sum)
	}
	done := func(o outcome) {
		mu.Lock()
		defer mu.Unlock()
		sum.add(o)
		if len(o.Failures) > 0 {
			file, err := keep(dir, o)
			t.Errorf("seed %d: %s: %s\n%s %v", o.Seed, o.Failures[0].Property, o.Failures[0].Detail, file, err)
			fmt.Printf("seed %d FAILED: %s (%s)\n", o.Seed, o.Failures[0].Property, file)
		}
	}
	ticker := time.NewTicker(5 * time.Second)
	defer ticker.Stop()
	all := make(chan struct{})
	go func() {
		defer close(all)
		var group sync.WaitGroup
		for range *workers {
			group.Go(func() { work(kind, take, done) })
		}
		group.Wait()
	}()
	for {
		select {
		case <-ticker.C:
			mu.Lock()
			tell(sum)
			mu.Unlock()
		case <-all:
			return sum
		}
	}
}

// work starts a child process and runs seeds in it. take supplies the seeds, and done receives each
// outcome.
func work(kind string, take func() (uint64, bool), done func(outcome)) {
	p := &player{command: func() *exec.Cmd {
		cmd := exec.Command(os.Args[0], "-test.run=^TestPlayer$", "-test.timeout=0", "-player", "-kind="+kind,
			fmt.Sprintf("-groups=%v", *groups), fmt.Sprintf("-light=%v", *light), fmt.Sprintf("-minutes=%v", *minutes), fmt.Sprintf("-nodes=%v", *nodes))
		// A simulated cluster is mostly sequential, so a second processor would mainly add
		// lock contention.
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
		if kind != "" {
			// A history uses little memory, so the default GOGC would collect garbage too often.
			cmd.Env = append(cmd.Env, "GOGC=800")
		}
		return cmd
	}}
	for seed, more := take(); more; seed, more = take() {
		done(p.play(seed))
	}
	_ = p.end(nil)
}

// TestPlayer is the entry point of the child processes that run seeds.
func TestPlayer(t *testing.T) {
	if !*isPlayer {
		t.Skip("runs only in the child processes that TestFuzz starts with -player")
	}
	err := serve(os.Stdin, os.Stdout, func(seed uint64) (o outcome) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			if *kind != "" {
				o = playHistory(t, *kind, seed, historySettings{})
			} else {
				o = run(t, seed, settings{virtual: span(), nodes: *nodes, groups: *groups, light: *light})
			}
		})
		return o
	})
	if err != nil {
		t.Error(err)
	}
}

// childrenCPU returns the CPU time that the child processes have used.
func childrenCPU() time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_CHILDREN, &usage); err != nil {
		return 0
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
