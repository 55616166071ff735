package load

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"time"
)

// Flags holds the command line of a benchmark program in peers/. The help texts in parse describe
// the fields.
type Flags struct {
	Workload  string
	Store     string
	Method    string
	Nodes     int
	Processes int
	Groups    int
	Clients   int
	Writers   int
	Size      int
	Transport string
	Rate      int
	Delay     time.Duration
	State     int
	Snapshots time.Duration
	Time      time.Duration
	Least     time.Duration
	Most      time.Duration
	Dir       string

	CPUProfile, MemProfile string

	relays *Child // This process runs the relays for Reach. It is nil without a Delay.
}

// Options returns the flags that describe the load.
func (f Flags) Options() Options {
	measured := max(f.Time, f.Least)
	if f.Most > 0 {
		measured = min(measured, f.Most)
	}
	return Options{
		Clients: f.Clients, Writers: f.Writers, Rate: f.Rate, Size: f.Size, Time: measured,
		CPUProfile: f.CPUProfile, MemProfile: f.MemProfile,
	}
}

// ErrUnsupported means that a benchmark program lacks the requested workload, store, method or
// transport. The comparison then leaves the run out instead of counting it as failed.
var ErrUnsupported = errors.New("not supported")

// Unsupported is the exit status of a program whose workload returned [ErrUnsupported].
const Unsupported = 3

// Main runs the workload that the command line names, prints its metrics as one JSON
// object, and exits. A failure is described on standard error.
func Main(workloads map[string]func(Flags) (Metrics, error)) {
	if os.Getenv(relayEnv) != "" {
		if err := serveRelays(); err != nil {
			log.Fatal(err)
		}
		return
	}
	os.Exit(run(os.Args[1:], os.Stdout, os.Stderr, workloads))
}

// run implements Main without global state, and returns the exit status.
func run(args []string, stdout, stderr io.Writer, workloads map[string]func(Flags) (Metrics, error)) int {
	f, err := parse(args, stderr)
	if err != nil {
		return 2
	}
	m, err := measureWorkload(f, workloads)
	if err == nil {
		err = json.NewEncoder(stdout).Encode(m)
	}
	switch {
	case errors.Is(err, ErrUnsupported):
		fmt.Fprintln(stderr, err)
		return Unsupported
	case err != nil:
		fmt.Fprintf(stderr, "%s: %v\n", f.Workload, err)
		return 1
	}
	return 0
}

func measureWorkload(f Flags, workloads map[string]func(Flags) (Metrics, error)) (Metrics, error) {
	workload, ok := workloads[f.Workload]
	if !ok {
		return nil, fmt.Errorf("workload %q: %w", f.Workload, ErrUnsupported)
	}
	if f.Dir == "" {
		return nil, errors.New("-dir is missing; pass an empty directory for the files of the cluster")
	}
	if f.Rate < 0 || f.Delay < 0 || f.State < 0 || f.Snapshots < 0 {
		return nil, errors.New("-rate, -delay, -state and -snapshots must not be negative")
	}
	if f.Snapshots > 0 && f.State == 0 {
		return nil, errors.New("-snapshots needs -state, the size of a snapshot")
	}
	if f.Workload != "write" && (f.Delay > 0 || f.State > 0) {
		return nil, fmt.Errorf("-delay or -state with the workload %s: %w", f.Workload, ErrUnsupported)
	}
	if f.MemProfile != "" {
		withoutMemProfile()
	}
	return withRelays(f, workload)
}

// parse parses a command line, and prints any error to stderr.
func parse(args []string, stderr io.Writer) (Flags, error) {
	var f Flags
	set := flag.NewFlagSet("peer", flag.ContinueOnError)
	set.SetOutput(stderr)
	set.StringVar(&f.Workload, "workload", "write", "write, read or kill; idle with -groups")
	set.StringVar(&f.Store, "store", "bolt", "log store: mem, bolt, wal, raft-wal or lmdb; shared with -groups; tan or pebble for dragonboat")
	set.StringVar(&f.Method, "method", "verify", "method of reading: verify, readindex or lease")
	set.IntVar(&f.Nodes, "nodes", 3, "number of nodes")
	set.IntVar(&f.Processes, "processes", 1, "number of processes: 1, or one for each node")
	set.IntVar(&f.Groups, "groups", 0, "number of Raft groups, for the workloads write, idle and kill; 0 runs an ordinary cluster")
	set.IntVar(&f.Clients, "clients", 1, "number of clients that call at the same time")
	set.IntVar(&f.Writers, "writers", 0, "number of additional clients that write during the workload read")
	set.IntVar(&f.Size, "size", 256, "size of a command in bytes")
	set.StringVar(&f.Transport, "transport", "", "transport between the nodes: tls, secret, grpc or mem (default plain TCP)")
	set.DurationVar(&f.Time, "time", 5*time.Second, "measured time; the warm-up takes another fifth of it")
	set.DurationVar(&f.Least, "least", 0, "shortest measured time, whatever -time says")
	set.DurationVar(&f.Most, "most", 0, "longest measured time, whatever -time says")
	set.IntVar(&f.Rate, "rate", 0, "number of clients that arrive each second, whatever the others wait for; replaces -clients")
	set.DurationVar(&f.Delay, "delay", 0, "delay to add to each direction between the nodes")
	set.IntVar(&f.State, "state", 0, "size of each node's state in bytes; only for the peers ours and upstream")
	set.DurationVar(&f.Snapshots, "snapshots", 0, "interval at which each node takes a snapshot of -state; 0 takes none")
	set.StringVar(&f.Dir, "dir", "", "`directory` for the files of the cluster; must be empty")
	set.StringVar(&f.CPUProfile, "cpuprofile", "", "`file` for a CPU profile of the measured time")
	set.StringVar(&f.MemProfile, "memprofile", "", "`file` for a profile of the allocations in the measured time")
	// The list of flags would push an error out of the output that the comparison shows.
	set.Usage = func() {}
	err := set.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		set.PrintDefaults()
	}
	if err == nil && set.NArg() > 0 {
		err = fmt.Errorf("unexpected argument %q: a peer takes only flags", set.Arg(0))
		fmt.Fprintln(stderr, err)
	}
	return f, err
}
