package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

// lab tests mutants of the repository at root. It keeps its working files in dir.
type lab struct {
	root, dir string
	together  *build          // the build with all mutants that can be switched at run time
	alone     map[string]bool // the names of the mutants that need a build of their own
	tests     string          // a pattern for the root package's tests to run; empty for all tests
	hints     *hints

	simulated    *simulated
	simulatesAll bool // TestSim also gets the mutants that are not on its list

	mu        sync.Mutex
	baselines map[string]func() error // the results of checkPasses, by package and arguments
}

// newLab writes the sources of all mutants.
func newLab(root, dir, tests string, all []mutant) (*lab, error) {
	l := &lab{root: root, dir: dir, alone: map[string]bool{}, tests: tests, baselines: map[string]func() error{}}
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
	if l.hints, err = readHints(filepath.Join(root, filepath.FromSlash(hintsFile))); err != nil {
		return nil, err
	}
	if l.simulated, err = readSimulated(filepath.Join(root, filepath.FromSlash(simulatedFile))); err != nil {
		return nil, err
	}
	l.together, err = newBuild(root, filepath.Join(dir, "together"), sources)
	return l, err
}

// source returns the contents of a file of the repository.
func (l *lab) source(file string) (string, error) {
	b, err := os.ReadFile(filepath.Join(l.root, filepath.FromSlash(file)))
	return string(b), err
}

// stage is a run of a package's tests.
type stage struct {
	pkg  string // relative to the root of the repository
	args []string

	isQuick bool // the slow tests are left out
}

// selectsByName reports whether the stage names its tests, which then must not be skipped.
func (s stage) selectsByName() bool { return slices.Contains(s.args, "-test.run") }

// stages returns the test runs that may catch a mutant, the quickest first: the test that caught
// the mutant last time, the tests of the mutated package, the tests of the root package, and the
// tests of whole nodes and hosts.
func (l *lab) stages(m mutant) (all []stage) {
	if l.tests != "" {
		return []stage{{pkg: ".", args: []string{"-test.short=false", "-test.run", l.tests}}}
	}
	if h, ok := l.hints.get(m); ok {
		all = append(all, h.stage())
	}
	if own := path.Dir(m.file); own != "." {
		if own == "internal/wal" { // the tests of raftwal cover this package
			own = "raftwal"
		}
		all = append(all, stage{pkg: own})
	}
	return append(all,
		stage{pkg: ".", args: []string{"-test.skip", "^TestSim$"}, isQuick: true},
		stage{pkg: ".", args: []string{"-test.skip", "^TestSim$"}},
		stage{pkg: ".", args: []string{"-test.run", "^TestSim$", "-sim.seeds", "500"}},
		stage{pkg: "raftgroups"},
		stage{pkg: "testing/nodes"})
}

// result says how a mutant was caught.
type result struct {
	caughtBy string // the first failure of the other tests; empty if they pass, or were not needed
	seeds    int    // the number of seeds within which TestSim fails; 0 if it has not
}

// test runs TestSim on a mutant that is on its list, and otherwise or after a miss the other tests.
func (l *lab) test(ctx context.Context, m mutant) (r result, err error) {
	b := l.together
	if l.alone[m.name] {
		if b, err = l.buildAlone(m); err != nil {
			return result{}, err
		}
		defer os.RemoveAll(b.dir)
	}
	if r.seeds, err = l.simulate(ctx, b, m); err != nil || r.seeds > 0 {
		return r, err
	}
	r.caughtBy, err = l.firstFailure(ctx, b, m)
	return r, err
}

// firstFailure returns the first failure that a mutant causes, "" if all tests pass.
func (l *lab) firstFailure(ctx context.Context, b *build, m mutant) (caughtBy string, err error) {
	stages := l.stages(m)
	if h, ok := l.hints.get(m); ok && l.tests == "" {
		// A test with random timeouts can miss its fault, so the hinted test gets two more tries.
		stages = slices.Insert(stages, 0, h.stage(), h.stage())
	}
	for _, s := range stages {
		by, err := b.run(ctx, s, m.name)
		if err != nil {
			return "", err
		}
		if by == "" {
			continue
		}
		if err := l.checkPasses(ctx, s); err != nil {
			return "", err
		}
		if l.tests == "" && testName.MatchString(by) {
			l.hints.set(m, hint{s.pkg, by})
		}
		return strings.TrimPrefix(s.pkg+": "+by, ".: "), nil
	}
	return "", nil
}

// buildAlone returns a build with a single mutant, which is always active.
func (l *lab) buildAlone(m mutant) (*build, error) {
	source, err := l.source(m.file)
	if err != nil {
		return nil, err
	}
	mutated, err := m.apply(source)
	if err != nil {
		return nil, err
	}
	return newBuild(l.root, filepath.Join(l.dir, m.name), map[string]string{m.file: mutated})
}

// checkPasses checks that a stage passes without any mutant, because a test that always fails would
// seem to catch every mutant. Each stage is checked only once.
func (l *lab) checkPasses(ctx context.Context, s stage) error {
	key := fmt.Sprint(s)
	l.mu.Lock()
	baseline := l.baselines[key]
	if baseline == nil {
		baseline = sync.OnceValue(func() error {
			by, err := l.together.run(ctx, s, "")
			if by != "" {
				return fmt.Errorf("package %s also fails without any mutant: %s", s.pkg, by)
			}
			return err
		})
		l.baselines[key] = baseline
	}
	l.mu.Unlock()
	return baseline()
}

// moduleRoot is the directory of this repository's main module.
func moduleRoot(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "list", "-f", "{{.Root}}", "github.com/hashicorp/raft").Output()
	if err != nil {
		return "", fmt.Errorf("cannot find the module's root; run this command inside the repository: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}
