// Command embedded times raftstate beside an embedded etcd, and prints one table in Markdown.
//
// Each system has three members in this process, with its default stores, fsync and loopback TCP.
// Neither takes snapshots. Callers and watchers use the leader, without a network, except for the
// watcher of watch/follower. The systems take turns, and in each round a system runs all workloads on
// one new cluster.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

type options struct {
	dir, cpuProfile     string
	only                *regexp.Regexp
	runs, rows, writers int
	many                int // The most watchers, and the first number of sessions.
	time, lease         time.Duration
}

func main() {
	o := options{only: regexp.MustCompile(""), many: 10_000, lease: 10 * time.Second}
	flag.StringVar(&o.dir, "dir", ".", "`directory` in which the clusters' files are kept for the run, on the disk that is to be measured")
	flag.StringVar(&o.cpuProfile, "cpuprofile", "", "write a CPU profile of the last measurement of writes to `file`; choose it with -run")
	flag.TextVar(o.only, "run", o.only, "select by a `regexp` for workload/system, such as put/c1024/raftstate")
	flag.IntVar(&o.runs, "runs", 3, "number of rounds; the sessions run only in the last")
	flag.IntVar(&o.rows, "rows", 1_000_000, "number of rows")
	flag.IntVar(&o.writers, "writers", 64, "number of callers that change the watched keys")
	flag.DurationVar(&o.time, "time", time.Second, "time of each measurement of writes; put/c1024 takes twelve times as long")
	flag.Parse()
	if o.runs < 1 || o.rows < 2*o.many {
		log.Fatalf("-runs must be positive, and -rows at least %d", 2*o.many)
	}
	if err := o.printTable(os.Stdout); err != nil {
		log.Fatal(err)
	}
}

// A system starts a cluster with members at the first three addresses. It may use three more.
type system struct {
	name  string
	start func(dir string, addresses []string) (cluster, error)
}

var systems = [...]system{{"raftstate", startOurs}, {"etcd", startEtcd}}

// A figure is one result of a workload. The table has its median. But of a fault it has the worst
// round, and no row if that is 0.
type figure struct {
	name  string
	value float64
	fault bool
}

// results has the figures of one workload, by system and round.
type results [len(systems)][][]figure

func (o options) printTable(w io.Writer) error {
	workloads := o.workloads()
	all := make([]results, len(workloads))
	for round := range o.runs {
		for turn := range systems {
			if err := o.runRound(round, (round+turn)%len(systems), workloads, all); err != nil {
				return err
			}
		}
	}
	fmt.Fprintln(w, "| Workload | Figure | raftstate | etcd | Ratio |\n| --- | --- | ---: | ---: | ---: |")
	for i, r := range all {
		r.printRows(w, workloads[i].name)
	}
	return nil
}

// runRound runs the selected workloads on one cluster of the system s, and adds to their results.
func (o options) runRound(round, s int, workloads []workload, all []results) (err error) {
	var selected []int
	for i, w := range workloads {
		if o.only.MatchString(w.name+"/"+systems[s].name) && (s == 0 || !w.oursOnly) && (round == o.runs-1 || !w.once) {
			selected = append(selected, i)
		}
	}
	if selected == nil {
		return nil
	}
	debug.FreeOSMemory() // The previous cluster must not put off this one's garbage collections.
	dir, err := os.MkdirTemp(o.dir, "embedded-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	addresses, err := load.FreeAddresses(6)
	if err != nil {
		return err
	}
	c, err := systems[s].start(dir, addresses)
	defer func() { err = errors.Join(err, c.close()) }()
	if err == nil {
		err = putAll(c, o.rows, key, value(0))
	}
	if err != nil {
		return fmt.Errorf("starting %s: %w", systems[s].name, err)
	}
	for _, i := range selected {
		name := workloads[i].name + "/" + systems[s].name
		figures, err := workloads[i].run(c)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		log.Printf("round %d, %s: %s %s", round+1, name, load.Figure(figures[0].value, 3), figures[0].name)
		all[i][s] = append(all[i][s], figures)
	}
	return nil
}

func (r results) printRows(w io.Writer, workload string) {
	ran := slices.Concat(r[:]...)
	if len(ran) == 0 {
		return
	}
	for i, f := range ran[0] {
		var values [len(systems)]float64
		var cells [len(systems) + 1]string
		for s, rounds := range r {
			if len(rounds) == 0 {
				continue
			}
			var seen []float64
			for _, figures := range rounds {
				seen = append(seen, figures[i].value)
			}
			if values[s] = quantile(seen, 0.5); f.fault {
				values[s] = slices.Max(seen)
			}
			cells[s] = load.Figure(values[s], 3)
		}
		if values[0] > 0 && values[1] > 0 {
			cells[2] = load.Figure(values[0]/values[1], 3)
		}
		if !f.fault || slices.Max(values[:]) > 0 {
			fmt.Fprintf(w, "| %s | %s | %s | %s | %s |\n", workload, f.name, cells[0], cells[1], cells[2])
		}
	}
}

// quantile sorts the values, and returns 0 if there are none.
func quantile(values []float64, q float64) float64 {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[int(q*float64(len(values)))]
}
