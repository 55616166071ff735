package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// build compiles the tests of the repository at root, with some source files replaced. It
// keeps its own files in dir.
type build struct {
	root, dir string
	sources   map[string]string // by path
	overlay   string            // the path of the file for go test -overlay

	mu       sync.Mutex
	binaries map[string]string // by package
}

// newBuild writes the replacement sources to dir. The keys of sources are the paths of the
// files to replace or add.
func newBuild(root, dir string, sources map[string]string) (*build, error) {
	b := &build{root: root, dir: dir, sources: sources, overlay: filepath.Join(dir, "overlay.json"), binaries: map[string]string{}}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return nil, err
	}
	replace := map[string]string{}
	for file, source := range sources {
		replacement := filepath.Join(dir, strings.ReplaceAll(file, "/", "-"))
		if err := os.WriteFile(replacement, []byte(source), 0o600); err != nil {
			return nil, err
		}
		replace[filepath.Join(root, filepath.FromSlash(file))] = replacement
	}
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": replace})
	if err != nil {
		return nil, err
	}
	return b, os.WriteFile(b.overlay, overlay, 0o600)
}

// binary returns the path of a package's test binary, and builds it on the first call.
func (b *build) binary(ctx context.Context, pkg string) (string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if binary, ok := b.binaries[pkg]; ok {
		return binary, nil
	}
	binary := filepath.Join(b.dir, strings.ReplaceAll(pkg, "/", "-")+".test")
	cmd := exec.CommandContext(ctx, "go", "test", "-c", "-vet=off", "-overlay", b.overlay, "-o", binary)
	// Some packages are in modules of their own.
	cmd.Dir = filepath.Join(b.root, filepath.FromSlash(pkg))
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("the tests do not build: %w\n%s", err, out)
	}
	b.binaries[pkg] = binary
	return binary, nil
}

// limit is the timeout of one test run (a stage). A run normally takes seconds. If it times out,
// the mutant has probably caused a hang, and counts as caught.
const limit = 4 * time.Minute

// run runs the tests of s with the named mutant switched on, or with no mutant if the name is
// empty. It returns a summary of the test failure, or "" if the tests pass.
func (b *build) run(ctx context.Context, s stage, mutant string) (caughtBy string, err error) {
	binary, err := b.binary(ctx, s.pkg)
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	args := []string{"-test.short", "-test.failfast", fmt.Sprint("-test.v=", s.selectsByName())}
	cmd := exec.CommandContext(ctx, binary, append(args, s.args...)...)
	cmd.Dir = filepath.Join(b.root, s.pkg)
	cmd.Env = append(os.Environ(), switchName+"="+mutant, need.SlowVariable+"=1")
	if s.isQuick {
		cmd.Env = append(cmd.Env, need.SlowVariable+"=")
	}
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err = cmd.Run()
	var exit *exec.ExitError
	switch {
	case err == nil:
		return "", checkNoSkip(out.String())
	case ctx.Err() == context.DeadlineExceeded:
		return "hangs", nil
	case ctx.Err() != nil || !errors.As(err, &exit):
		return "", errors.Join(ctx.Err(), err)
	}
	return verdict(out.String()), nil
}

var (
	failedTest  = regexp.MustCompile(`(?m)^\s*--- FAIL: (\S+)`)
	skippedTest = regexp.MustCompile(`(?m)^\s*--- SKIP: (\S+)`)

	// testName matches a failure summary that is the name of a test.
	testName = regexp.MustCompile(`^(Test|Fuzz|Example)`)
)

// checkNoSkip returns an error if the verbose output of tests shows that one was skipped.
func checkNoSkip(out string) error {
	if skipped := skippedTest.FindStringSubmatch(out); skipped != nil {
		return fmt.Errorf("the selected test %s was skipped:\n%s", skipped[1], out)
	}
	return nil
}

// verdict summarizes the output of failed tests: it returns the name of the innermost failed
// test, or the panic that ended the run.
func verdict(out string) string {
	if failed := failedTest.FindAllStringSubmatch(out, -1); len(failed) > 0 {
		return failed[len(failed)-1][1]
	}
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, "panic: ") {
			return strings.TrimSpace(line)
		}
	}
	return "the tests failed"
}
