package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A peer is a benchmark program that measures one Raft library, or the fastest replication that the
// hardware allows.
type peer struct {
	path  string
	build string // This is a hash of the executable.
}

// runLimit is the timeout of one run, including its set-up.
const runLimit = 15 * time.Minute

// run runs the peer in a new directory below dir. It returns [load.ErrUnsupported] if the peer does
// not support the arguments.
func (p peer) run(ctx context.Context, dir, args string, measured time.Duration) (load.Metrics, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, runLimit, fmt.Errorf("the run did not finish within %v", runLimit))
	defer cancel()
	dir, err := os.MkdirTemp(dir, "run-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	// Otherwise this run would flush the data of earlier runs.
	if err := syncFileSystem(dir); err != nil {
		return nil, err
	}

	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, p.path, append(strings.Fields(args), "-time", measured.String(), "-dir", dir)...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	// The benchmark program's children must exit with it. If a child still holds the program's
	// output open one second after the program has exited, the child is killed and the run fails.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return killGroup(cmd) }
	cmd.WaitDelay = time.Second
	err = cmd.Run()
	if cmd.Process != nil {
		err = errors.Join(err, killGroup(cmd))
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return outcome(err, stdout.Bytes(), stderr.String())
}

// killGroup kills the processes that remain in the command's process group.
func killGroup(cmd *exec.Cmd) error {
	err := syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
	if errors.Is(err, syscall.ESRCH) {
		return nil
	}
	return err
}

// outcome turns the exit status and the output of a peer into metrics or an error.
func outcome(err error, stdout []byte, stderr string) (load.Metrics, error) {
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == load.Unsupported {
		return nil, load.ErrUnsupported
	}
	if err != nil {
		return nil, fmt.Errorf("%w: %s", err, tail(stderr, 2000))
	}
	var m load.Metrics
	if err := json.Unmarshal(stdout, &m); err != nil {
		return nil, fmt.Errorf("the peer printed %q instead of a JSON object: %w", tail(string(stdout), 200), err)
	}
	return m, nil
}

// tail returns the last n bytes of s.
func tail(s string, n int) string { return strings.TrimSpace(s[max(len(s)-n, 0):]) }
