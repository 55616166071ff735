// Package suite has code that several test suites share. A [Program] is the executable of the
// "safety" or the "seams" suite, built with this library or with hashicorp/raft. It runs each test
// case in a separate process, so that a hang or a panic affects no other case. [Findings] collects
// the errors of a check, and [Call] asks a server over HTTP.
package suite

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// These are the libraries with which a suite is built.
const (
	Ours   = "ours"
	Theirs = "upstream-1.7.3" // hashicorp/raft; testing/suites has a module file of this name

	// Release and a commit name a library that is taken from the git history, see
	// [program.CheckRelease].
	Release     = "release-"
	LastRelease = Release + program.LastRelease
)

// Timeout bounds one case. It is far above the longest wait of any case.
const Timeout = 90 * time.Second

// A Program is a suite's executable, built with one Raft library. With -list it prints its cases,
// and with -run NAME it prints the outcome of that case, both as JSON.
type Program struct{ path string }

// Build compiles the main package in the directory source, and writes the executable to dir. The
// working directory must be the suite's directory. A program for this library or one of its
// releases gets the build tag extensions, and one for this library also the tag checkout.
func Build(ctx context.Context, dir, source, library string, race bool) (Program, error) {
	flags, err := flagsFor(ctx, dir, library)
	if err != nil {
		return Program{}, err
	}
	path, err := program.Build(ctx, source, filepath.Join(dir, library), race, flags...)
	return Program{path}, err
}

// flagsFor returns the build flags that select a library. It may write files below dir.
func flagsFor(ctx context.Context, dir, library string) ([]string, error) {
	const extensions = "-tags=extensions"
	switch commit, isRelease := strings.CutPrefix(library, Release); {
	case library == Ours:
		return []string{extensions + ",checkout"}, nil
	case isRelease:
		if err := program.CheckRelease(ctx, "..", commit); err != nil {
			return nil, err
		}
		source, err := program.ReleaseSource(ctx, "..", commit)
		if err != nil {
			return nil, err
		}
		flags, err := program.ReleaseFlags(ctx, "..", source, filepath.Join(dir, "module"))
		return append(flags, extensions), err
	default:
		modFile, err := program.ModFile(library)
		return []string{modFile}, err
	}
}

// List decodes the program's list of cases into list.
func (p Program) List(ctx context.Context, list any) error {
	out, err := exec.CommandContext(ctx, p.path, "-list").Output()
	if err != nil {
		return fmt.Errorf("%s: %w", p.path, err)
	}
	return json.Unmarshal(out, list)
}

// A Result says how the process of one case ended.
type Result struct {
	Stdout, Stderr string
	Exit           error // nil for exit code 0
	TimedOut       bool
}

// Decode decodes the outcome that the process printed. It fails unless the process exited normally.
func (r Result) Decode(outcome any) error {
	if r.Exit != nil {
		return r.Exit
	}
	return json.Unmarshal([]byte(r.Stdout), outcome)
}

// Crash returns the first line of a panic, a fatal error or a race report, or "" if there is none.
func (r Result) Crash() string {
	for line := range strings.Lines(r.Stderr) {
		line = strings.TrimSpace(line)
		for _, sign := range []string{"panic: ", "fatal error: ", "WARNING: DATA RACE"} {
			if strings.HasPrefix(line, sign) {
				return line
			}
		}
	}
	return ""
}

// Run runs the named cases, up to parallel at a time, and returns their results in the same order.
// An error means that a case could not be run. If a case's process fails, its Result reports the
// failure instead.
func (p Program) Run(ctx context.Context, names []string, parallel int) ([]Result, error) {
	results, errs := make([]Result, len(names)), make([]error, len(names))
	slots := make(chan struct{}, max(parallel, 1))
	var wg sync.WaitGroup
	for i, name := range names {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			results[i], errs[i] = p.RunOne(ctx, name)
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return results, errors.Join(errs...)
}

// RunOne is like Run for one case. It passes the flags on to the program.
func (p Program) RunOne(ctx context.Context, name string, flags ...string) (Result, error) {
	tmp, err := os.MkdirTemp(filepath.Dir(p.path), "case")
	if err != nil {
		return Result{}, err
	}
	defer os.RemoveAll(tmp)
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, p.path, append([]string{"-run", name}, flags...)...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	// By default the race detector delays every exit by a second.
	cmd.Env = append(os.Environ(), "TMPDIR="+tmp, "GORACE=halt_on_error=1 atexit_sleep_ms=0")
	if err := cmd.Start(); err != nil {
		return Result{}, fmt.Errorf("%s: %w", name, err)
	}
	exit := cmd.Wait()
	return Result{stdout.String(), stderr.String(), exit, ctx.Err() != nil}, nil
}
