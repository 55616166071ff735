package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"sync"
)

// lab tests mutants of the repository at root. Its files are in dir.
type lab struct {
	root, dir string
	together  *build          // has all mutants that can be switched on
	alone     map[string]bool // the names of the others
	tests     string          // of the core that are run, all if empty

	mu     sync.Mutex
	passed map[string]bool // the stages that pass in together without any mutant, by their arguments
}

// newLab writes the sources of all mutants.
func newLab(root, dir, tests string, all []mutant) (*lab, error) {
	l := &lab{root: root, dir: dir, alone: map[string]bool{}, tests: tests, passed: map[string]bool{}}
	byFile := map[string][]mutant{}
	for _, m := range all {
		byFile[m.file] = append(byFile[m.file], m)
	}
	sources := map[string]string{}
	for file, mutants := range byFile {
		source, err := l.source(file)
		if err != nil {
			return nil, err
		}
		combined, left, err := combine(source, mutants)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
		for _, m := range left {
			l.alone[m.name] = true
		}
		sources[file] = combined
		if sources[path.Join(path.Dir(file), "mutant_switch.go")], err = switchSource(source); err != nil {
			return nil, err
		}
	}
	var err error
	l.together, err = newBuild(root, filepath.Join(dir, "together"), sources)
	return l, err
}

// source returns a file of the repository.
func (l *lab) source(file string) (string, error) {
	b, err := os.ReadFile(filepath.Join(l.root, filepath.FromSlash(file)))
	return string(b), err
}

// stage is a run of a package's tests.
type stage struct {
	name string
	pkg  string // relative to the root of the repository
	args []string
}

// slowTests are those of the core that take most of its time, but for the simulator.
const slowTests = "^(FuzzNode|TestLeaderBoundsWhatItHolds|TestLogValuesAreReadable|TestDocumentedLogLines|Test.*Crash.*)$"

// stages are the tests that may catch a fault in a file, the quickest first: those of
// its own package, then those of the core, of which whole nodes take longest.
func (l *lab) stages(file string) []stage {
	if l.tests != "" {
		return []stage{{"", ".", []string{"-test.short=false", "-test.run", l.tests}}}
	}
	core := []stage{
		{"", ".", []string{"-test.skip", slowTests + "|^TestSim$"}},
		{"", ".", []string{"-test.run", slowTests}},
		{"simulator: ", ".", []string{"-test.run", "^TestSim$", "-sim.seeds", "500"}},
		{"nodes: ", "testing/nodes", nil},
	}
	if own := path.Dir(file); own != "." {
		if own == "internal/wal" { // is tested through the store that is built on it
			own = "raftwal"
		}
		return append([]stage{{own + ": ", own, nil}}, core...)
	}
	return core
}

// test returns the name of the first test that fails on a mutant, "" if none does.
func (l *lab) test(ctx context.Context, m mutant) (caughtBy string, err error) {
	if l.alone[m.name] {
		return l.testAlone(ctx, m)
	}
	for _, s := range l.stages(m.file) {
		if err := l.checkPasses(ctx, s); err != nil {
			return "", err
		}
		if by, err := l.together.run(ctx, s, m.name); err != nil || by != "" {
			return by, err
		}
	}
	return "", nil
}

// testAlone tests a mutant in a build of its own.
func (l *lab) testAlone(ctx context.Context, m mutant) (caughtBy string, err error) {
	source, err := l.source(m.file)
	if err != nil {
		return "", err
	}
	mutated, err := m.apply(source)
	if err != nil {
		return "", err
	}
	b, err := newBuild(l.root, filepath.Join(l.dir, m.name), map[string]string{m.file: mutated})
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(b.dir)
	for _, s := range l.stages(m.file) {
		if by, err := b.run(ctx, s, ""); err != nil || by != "" {
			return by, err
		}
	}
	return "", nil
}

// checkPasses runs a stage without any mutant, once: a test that fails then catches nothing.
func (l *lab) checkPasses(ctx context.Context, s stage) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := fmt.Sprint(s.pkg, s.args)
	if l.passed[key] {
		return nil
	}
	by, err := l.together.run(ctx, s, "")
	if by != "" {
		err = errors.New("it fails without any fault, too: " + by)
	}
	l.passed[key] = err == nil
	return err
}

// moduleRoot is the directory of this repository's main module.
func moduleRoot(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-f", "{{.Root}}", "github.com/hashicorp/raft").Output()
	if err != nil {
		return "", fmt.Errorf("run it inside the repository: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}
