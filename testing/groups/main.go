//go:build linux

// Groups runs three processes of package raftgroups on the loopback interface, and measures them or
// injects faults:
//
//	go run ./testing/groups -groups 10000 idle
//	go run ./testing/groups -groups 1000 starve write kill cut
//	go run ./testing/groups -groups 1000 -separate write
//	go run ./testing/groups -groups 1000 -time 10m faults
//	go run ./testing/groups -groups 1000 heap rolling
//
// The scenarios run in the order given, on the same cluster. Put starve before kill and cut, or it
// counts the leaders that move back to their host. These are the scenarios:
//
//	idle    processor time, memory and descriptors of each process
//	write   the writes per second that 1,000 clients achieve
//	kill    how long the groups of a killed process have no leader, and which hosts lead them afterwards
//	cut     the same for a process whose network is cut
//	starve  how many groups change their term while the processes get almost no CPU time; fails at 1 % of the groups
//	faults  kills, stops and cuts under load; fails if a group is not linearizable, a call hangs, or a group is stuck afterwards
//	heap    how much the heap of the other hosts grows when one host restarts, has a full disk or a slow network; fails at twice the budget
//	rolling restarts each host under load when raftctl status -restart allows it; fails if a write fails or the leaders do not spread
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/pacing"
)

// options are the settings of a run.
type options struct {
	Groups   int
	Time     time.Duration
	Silence  time.Duration
	Budget   int
	Separate bool
	MayFill  bool // the disks can pretend to be full
	Profile  string
}

var scenarios = map[string]func(*cluster) error{
	"idle":    (*cluster).idle,
	"write":   (*cluster).write,
	"kill":    func(c *cluster) error { return c.failover("kill", (*process).Kill) },
	"cut":     func(c *cluster) error { return c.failover("cut", (*process).cut) },
	"starve":  (*cluster).starve,
	"faults":  (*cluster).faults,
	"heap":    (*cluster).heap,
	"rolling": (*cluster).rolling,
}

func main() {
	serveIfChild()
	var o options
	flag.IntVar(&o.Groups, "groups", 1000, "number of groups")
	flag.DurationVar(&o.Time, "time", 15*time.Second, "duration of idle, write, starve and faults")
	flag.DurationVar(&o.Silence, "silence", 3*time.Second, "raftgroups.Config.Silence")
	flag.IntVar(&o.Budget, "budget", pacing.DefaultBytes, "raftgroups.Config.MemoryBudget")
	flag.BoolVar(&o.Separate, "separate", false, "give each group a raftwal of its own instead of the shared log")
	flag.StringVar(&o.Profile, "profile", "", "`prefix` of the files for CPU and heap profiles of the first process in idle and write")
	flag.Parse()
	dir, err := os.MkdirTemp("", "groups")
	if err != nil {
		log.Fatal(err)
	}
	if err := run(o, dir, flag.Args(), os.Stdout); err != nil {
		log.Fatalf("%v\nthe logs of the processes are in %s", err, dir)
	}
	os.RemoveAll(dir)
}

func run(o options, dir string, names []string, out io.Writer) error {
	for _, name := range names {
		if scenarios[name] == nil {
			return fmt.Errorf("there is no scenario %q: see go doc ./testing/groups", name)
		}
	}
	if o.MayFill = slices.Contains(names, "heap"); o.Separate && (o.MayFill || slices.Contains(names, "rolling")) {
		return errors.New("the scenarios heap and rolling need the shared log: leave out -separate")
	}
	began := time.Now()
	c, err := startCluster(o, dir, out)
	defer c.stop()
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "%d groups are founded and take writes after %.1f s\n", o.Groups, time.Since(began).Seconds())
	for _, name := range names {
		if err := scenarios[name](c); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}
