// Command demo shows the kv service at work: it loads the Go source tree into
// three nodes, kills the leader with SIGKILL on the way, and checks that no
// acknowledged write is lost and that all nodes end up with the same state.
//
//	go run ./demo
//
// The demo needs only the go command, and cleans up after itself. If a check fails, it exits with 1
// and keeps the nodes' logs.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// options holds the settings from the command line.
type options struct {
	root     string
	minKeys  int
	minBytes int64
	clients  int
	timeout  time.Duration
	keep     bool
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run runs the demo and returns the process's exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	opts, err := parseOptions(args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		return 2
	}
	out := newPrinter(stdout)
	if perform(ctx, opts, out) != nil {
		return 1
	}
	return 0
}

func parseOptions(args []string, stderr io.Writer) (options, error) {
	var o options
	fs := flag.NewFlagSet("demo", flag.ContinueOnError)
	fs.SetOutput(stderr)
	fs.StringVar(&o.root, "root", "", "load the files of this `directory` (default: what \"go env GOROOT\" says)")
	fs.IntVar(&o.minKeys, "min-keys", 10_000, "load src and further directories of -root until there are this `many` files, or no more")
	fs.Int64Var(&o.minBytes, "min-bytes", 100_000_000, "load further directories of -root until there are this many `bytes`")
	fs.IntVar(&o.clients, "clients", 128, "concurrent clients")
	fs.DurationVar(&o.timeout, "timeout", 3*time.Minute, "give up after this time, not counting the build")
	fs.BoolVar(&o.keep, "keep", false, "keep the nodes' data and logs")
	if err := fs.Parse(args); err != nil {
		return o, err
	}
	if fs.NArg() > 0 || o.minKeys < 1 || o.clients < 1 || o.timeout <= 0 {
		err := errors.New("the demo takes no arguments, and -min-keys, -clients and -timeout must be positive")
		fmt.Fprintln(stderr, err)
		return o, err
	}
	return o, nil
}

// perform runs the demo in a temporary directory, prints the result, and cleans up in every case.
// ctx ends when the user interrupts the demo.
func perform(ctx context.Context, opts options, out *printer) error {
	dir, err := os.MkdirTemp("", "kv-demo-")
	if err != nil {
		return err
	}
	running, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	d := &demo{opts: opts, out: out, dir: dir, fail: fail}
	err = d.run(running)
	d.killAll()
	switch {
	case ctx.Err() != nil:
		err = fmt.Errorf("interrupted: %w", context.Cause(ctx))
	case running.Err() != nil:
		// Report why the run was cancelled; the error from d.run is only a consequence.
		err = context.Cause(running)
	}
	if err != nil {
		out.line("FAILED: %v", err)
	} else {
		out.line("PASSED: all checks succeeded")
	}
	keepLogs := err != nil && ctx.Err() == nil
	return errors.Join(err, d.cleanUp(keepLogs))
}

// cleanUp removes the demo's files, except the nodes' logs if keepLogs is set. With -keep it
// removes nothing.
func (d *demo) cleanUp(keepLogs bool) error {
	if d.opts.keep {
		d.out.line("data and logs are in %s", d.dir)
		return nil
	}
	if !keepLogs {
		return os.RemoveAll(d.dir)
	}
	for _, p := range d.nodes {
		d.out.line("log of %s: %s", p.id, p.logPath)
	}
	return errors.Join(os.RemoveAll(d.dataDir()), os.RemoveAll(d.binary()))
}
