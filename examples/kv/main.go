// Command kv is a node of a small replicated key-value service: an example of
// what a program built on this library looks like. "kv -help" tells how to run
// it, README.md how to talk to it.
//
// The code in service.go routes a request to a handler in values.go, which proposes a command to
// the cluster. Raft replicates the command and passes it to the FSM (fsm.go) on every node. The FSM
// applies the command to the state (state.go).
package main

import (
	"context"
	"errors"
	"flag"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

const (
	exitFailed = 1
	exitUsage  = 2
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == "replay" {
		os.Exit(runReplay(os.Args[2:], os.Stdout, os.Stderr))
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once
	args := append(strings.Fields(os.Getenv("KV_FLAGS")), os.Args[1:]...)
	code := run(ctx, args, os.Stdin, os.Stderr)
	stop()
	os.Exit(code)
}

// run runs a node until ctx ends and returns the process's exit code.
func run(ctx context.Context, args []string, stdin io.Reader, stderr io.Writer) int {
	conf, err := parseConfig(args, stderr)
	switch {
	case errors.Is(err, flag.ErrHelp):
		return 0
	case err != nil:
		return exitUsage
	}
	log := slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: conf.logLevel}))
	if conf.stopOnEOF {
		ctx = untilEOF(ctx, stdin)
	}
	s, err := startService(ctx, conf, log)
	if err == nil {
		err = errors.Join(s.wait(ctx), s.stop())
	}
	// context.Canceled only means that the node was stopped before it found a cluster.
	if err != nil && !errors.Is(err, context.Canceled) {
		log.Error("stopped", "error", err)
		return exitFailed
	}
	log.Info("stopped")
	return 0
}

// untilEOF returns a context that is cancelled when r reaches its end, or when ctx ends.
func untilEOF(ctx context.Context, r io.Reader) context.Context {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		io.Copy(io.Discard, r)
		cancel()
	}()
	return ctx
}
