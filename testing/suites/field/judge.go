package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// These limits are the same for both libraries.
const (
	patience = 2 * time.Minute // the timeout of one test

	// tries is the maximum number of runs of one test; some tests are flaky, especially on busy
	// machines.
	tries = 5
)

// An outcome is how a test ended.
type outcome string

const (
	passed  outcome = "passed"
	failed  outcome = "failed"
	skipped outcome = "skipped"
)

// A result is the outcome of one test, and the output of its last try.
type result struct {
	test    string
	outcome outcome
	output  string
}

// judge runs a module's tests with the given library, and returns the results in the order of
// the tests. Each test runs in its own process, so that a panic or a hang affects no other
// test.
func judge(ctx context.Context, m module, lib library, chosen *regexp.Regexp) ([]result, error) {
	dir, err := os.MkdirTemp("", "field")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	if err := prepare(ctx, dir, m, lib); err != nil {
		return nil, err
	}
	const withTests = `{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}} {{.Dir}}{{end}}`
	packages, err := goCommand(ctx, dir, "list", "-mod=mod", "-f", withTests, m.path+m.packages)
	if err != nil {
		return nil, err
	}
	var results []result
	for line := range strings.Lines(string(packages)) {
		path, source, _ := strings.Cut(strings.TrimSpace(line), " ")
		p := program{path: filepath.Join(dir, "test"), dir: source, args: m.args}
		if _, err := goCommand(ctx, dir, "test", "-c", "-vet=off", "-mod=mod", "-o", p.path, path); err != nil {
			return nil, err
		}
		tests, err := p.list(ctx, m.tests)
		if err != nil {
			return nil, err
		}
		for _, test := range tests {
			if chosen.MatchString(test) {
				results = append(results, p.run(ctx, test))
			}
		}
	}
	return results, ctx.Err()
}

// A program is the compiled tests of a package.
type program struct {
	path string
	dir  string // the package's source directory
	args []string
}

func (p program) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, p.path, append(args, p.args...)...)
	cmd.Dir = p.dir
	cmd.WaitDelay = time.Second
	return cmd
}

// list returns the tests and examples that match pattern. The pattern must not be empty, because a
// test binary ignores an empty -test.list flag and runs the tests instead of listing them.
func (p program) list(ctx context.Context, pattern string) (tests []string, err error) {
	out, err := p.command(ctx, "-test.list", pattern).Output()
	if err != nil {
		return nil, fmt.Errorf("the tests of %s cannot be listed: %w\n%s", p.dir, err, out)
	}
	for name := range strings.FieldsSeq(string(out)) {
		if strings.HasPrefix(name, "Test") || strings.HasPrefix(name, "Example") {
			tests = append(tests, name)
		}
	}
	return tests, nil
}

// run retries a test until it passes or is skipped, up to tries times.
func (p program) run(ctx context.Context, test string) (r result) {
	for range tries {
		if r = p.runOnce(ctx, test); r.outcome != failed {
			break
		}
	}
	return r
}

func (p program) runOnce(ctx context.Context, test string) result {
	limited, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	tmp, err := os.MkdirTemp(filepath.Dir(p.path), "tmp")
	if err != nil {
		return result{test, failed, err.Error()}
	}
	defer os.RemoveAll(tmp)
	cmd := p.command(limited, "-test.v", "-test.run", "^"+test+"$")
	cmd.Env = append(os.Environ(), "TMPDIR="+tmp)
	out, err := cmd.CombinedOutput()
	if errors.Is(limited.Err(), context.DeadlineExceeded) {
		out = append(out, fmt.Sprintf("\nnot done after %v", patience)...)
	}
	return result{test, outcomeOf(err, string(out)), string(out)}
}

// outcomeOf derives a test's outcome from the exit status and the output of its process.
func outcomeOf(err error, output string) outcome {
	switch {
	case err != nil:
		return failed
	case strings.HasPrefix(output, "--- SKIP: ") || strings.Contains(output, "\n--- SKIP: "):
		return skipped
	default:
		return passed
	}
}
