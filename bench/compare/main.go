// Command compare benchmarks this library, other Raft libraries, and a baseline that shows the
// fastest replication that the hardware allows. It runs them in turn for several rounds, and prints
// the results as Markdown tables. It must be started in its own directory.
//
//	go run . -list                # the cases and their entrants
//	go run . -short               # every case but the large one once, only to check that it works
//	go run . -out results.jsonl   # five rounds, for an hour; repeat the command to continue
//	go run . -run '^processes/wal/' -checkout ../../../old -peers ours,old,etcd,limit
//
// A peer is a program in the directory peers, and an entrant is a peer with a choice of store or
// transport, such as ours+wal+tls. A round runs each entrant of each case once, in a changing
// order. Every ratio is taken within a round, because rates on a shared machine drift. A peer also
// runs alone, as for -cpuprofile.
//
// The peer "limit" is not Raft. It sends each batch to two followers, and acknowledges it once the
// leader and one follower have flushed it. It knows the number of clients and overwrites a file of
// fixed size, so no real library can quite reach it.
//
// The cases are those whose figures docs/reference/performance.md shows. Those in memory need several
// gigabytes, and snapshots/2GB needs 20 GB of disk.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

// options holds the parsed command line.
type options struct {
	selection
	list       bool
	tables, of string
	chart      string
	runs       int
	time       time.Duration
	dir, out   string

	// This maps the name of a peer to the absolute directory of its checkout.
	checkoutDirs map[string]string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	o, err := parse(os.Args[1:], os.Stderr)
	if err != nil {
		os.Exit(2)
	}
	if err := o.do(ctx, os.Stdout, os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "compare:", err)
		os.Exit(1)
	}
}

// parse parses a command line, and prints any error to stderr.
func parse(args []string, stderr io.Writer) (options, error) {
	o := options{checkoutDirs: map[string]string{}}
	set := flag.NewFlagSet("compare", flag.ContinueOnError)
	set.SetOutput(stderr)
	set.BoolVar(&o.list, "list", false, "print the selected cases with their entrants, and run nothing")
	set.StringVar(&o.tables, "tables", "", "print the results that -out wrote to `file`, and run nothing")
	set.StringVar(&o.chart, "chart", "", "with -tables, draw the selected cases into the SVG `file` instead of printing them")
	set.StringVar(&o.run, "run", "", "select the cases whose names match `regexp`")
	set.StringVar(&o.peers, "peers", "", "select the peers or entrants in this comma-separated `list`, such as ours+wal,etcd,limit")
	set.StringVar(&o.skip, "skip", "", "leave an entrant out of a case if CASE/ENTRANT matches `regexp`")
	set.Func("checkout", "add the checkout of this library in `directory` as a peer, named after the directory; may be repeated", o.addCheckout)
	set.StringVar(&o.of, "of", "", "compare this `peer` or entrant with each other entrant in the table of ratios (default ours)")
	set.BoolVar(&o.short, "short", false, "only check that the cases work: run one round of 200ms with little data")
	set.IntVar(&o.runs, "runs", 5, "number of rounds")
	set.DurationVar(&o.time, "time", 5*time.Second, "measured time of each run; the warm-up takes another fifth of it")
	set.StringVar(&o.dir, "dir", ".bench", "`directory` for the files of the clusters, on the disk that is to be measured")
	set.StringVar(&o.out, "out", "", "append the results to `file`, and skip the runs that are already in it")
	err := set.Parse(args)
	if err != nil {
		return o, err
	}
	if err = o.complete(set); err != nil {
		fmt.Fprintln(stderr, "compare:", err)
	}
	return o, err
}

// addCheckout handles one -checkout flag.
func (o *options) addCheckout(dir string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(dir, "go.mod")); err != nil {
		return fmt.Errorf("the directory is not a checkout of this library: %w", err)
	}
	name := filepath.Base(dir)
	if slices.Contains(peerNames, name) || slices.Contains(o.checkouts, name) {
		return fmt.Errorf("another peer is already called %q; rename the directory", name)
	}
	o.checkouts, o.checkoutDirs[name] = append(o.checkouts, name), dir
	return nil
}

// complete validates the parsed flags and applies the defaults of -short.
func (o *options) complete(set *flag.FlagSet) error {
	if set.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q: the command takes only flags", set.Arg(0))
	}
	if o.runs < 1 || o.time <= 0 {
		return fmt.Errorf("-runs is %d and -time is %v, but both must be positive", o.runs, o.time)
	}
	if o.chart != "" && o.tables == "" {
		return errors.New("-chart draws saved results: pass their file to -tables")
	}
	o.onlyPrints = o.list || o.tables != ""
	given := map[string]bool{}
	set.Visit(func(f *flag.Flag) { given[f.Name] = true })
	if o.short && !given["runs"] {
		o.runs = 1
	}
	if o.short && !given["time"] {
		o.time = 200 * time.Millisecond
	}
	return nil
}

func (o options) do(ctx context.Context, stdout, stderr io.Writer) error {
	var saved *results
	if o.tables != "" {
		var err error
		if saved, err = loadResults(o.tables); err != nil {
			return err
		}
		o.short, o.checkouts = saved.setting.Short, saved.checkouts()
	}
	cases, err := o.cases()
	if err == nil && o.of != "" {
		err = checkNames("-of", []string{o.of}, cases)
	}
	o.of = cmp.Or(o.of, "ours")
	switch {
	case err != nil:
		return err
	case o.list:
		return writeList(stdout, cases)
	case o.chart != "":
		return saveChart(o.chart, cases, saved)
	case saved != nil:
		return writeTables(stdout, cases, saved, o.of)
	}
	return o.measure(ctx, cases, stdout, stderr)
}

// measure builds the peers, runs the cases and prints the tables.
func (o options) measure(ctx context.Context, cases []testCase, stdout, stderr io.Writer) (err error) {
	res, err := openResults(o.out, o.setting())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, res.close()) }()
	if err := os.MkdirAll(o.dir, 0o755); err != nil {
		return err
	}
	dir, err := os.MkdirTemp(o.dir, "compare-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	peers := map[string]peer{}
	for _, e := range entrantsOf(cases) {
		peers[e.peer] = peer{}
	}
	for _, name := range slices.Sorted(maps.Keys(peers)) {
		fmt.Fprintln(stderr, "building the peer", name)
		if peers[name], err = buildPeer(ctx, dir, name, o.checkoutDirs[name]); err != nil {
			return err
		}
	}
	c := comparison{cases, peers, o.runs, o.time, dir, res, o.of, stderr}
	return c.report(ctx, stdout)
}

func (o options) setting() setting {
	return setting{
		Time: o.time.String(), Short: o.short,
		CPU: processor(), Cores: runtime.NumCPU(), Go: runtime.Version(), OS: runtime.GOOS + "/" + runtime.GOARCH,
	}
}

// processor returns the model name of the CPU, or "" on a system without /proc.
func processor() string {
	info, _ := os.ReadFile("/proc/cpuinfo")
	for line := range strings.Lines(string(info)) {
		if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
