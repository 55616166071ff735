package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
)

// hintsFile is the path, from the root of the repository, of the file that lists which test last
// caught each mutant. Running that test first is much quicker than running all tests.
const hintsFile = "tools/mutants/hints.txt"

const hintsHead = "# mutant, package, and the test that last caught the mutant. Written by `make mutants`.\n"

// hint names the test or subtest that last caught a mutant, and its package.
type hint struct{ pkg, test string }

// stage returns the stage that runs this test alone.
func (h hint) stage() stage {
	return stage{pkg: h.pkg, args: []string{"-test.timeout", "1m", "-test.run", "^" + strings.ReplaceAll(regexp.QuoteMeta(h.test), "/", "$/^") + "$"}}
}

// hints is the content of hintsFile. It is safe for concurrent use.
type hints struct {
	path string

	mu       sync.Mutex
	byMutant map[string]hint
}

func readHints(path string) (*hints, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	h := &hints{path: path, byMutant: map[string]hint{}}
	for line := range strings.Lines(strings.TrimPrefix(string(text), hintsHead)) {
		f := strings.Fields(line)
		if len(f) != 3 {
			return nil, fmt.Errorf("%s: want a mutant, a package and a test; delete the line %q", path, line)
		}
		h.byMutant[f[0]] = hint{f[1], f[2]}
	}
	return h, nil
}

func (h *hints) get(m mutant) (hint, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	found, ok := h.byMutant[m.name]
	return found, ok
}

func (h *hints) set(m mutant, to hint) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.byMutant[m.name] = to
}

// save writes the hints for the given mutants, in their order, and drops all others.
func (h *hints) save(all []mutant) error {
	text := []byte(hintsHead)
	for _, m := range all {
		if found, ok := h.get(m); ok {
			text = fmt.Appendln(text, m.name, found.pkg, found.test)
		}
	}
	return os.WriteFile(h.path, text, 0o644)
}
