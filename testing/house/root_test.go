package house

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A reader should find each mechanism in one file. Raise a limit only for a new mechanism.
const (
	maxRootSources   = 60
	maxRootTestFiles = 33
	maxSourceLines   = 1150
)

func TestRootStaysSmall(t *testing.T) {
	enterRepository(t)
	files, err := filepath.Glob("*.go")
	must(t, err)
	sources := slices.DeleteFunc(slices.Clone(files), func(name string) bool { return strings.HasSuffix(name, "_test.go") })
	if len(sources) > maxRootSources {
		t.Errorf("the root has %d source files, want at most %d: add the code to the file of its mechanism", len(sources), maxRootSources)
	}
	if tests := len(files) - len(sources); tests > maxRootTestFiles {
		t.Errorf("the root has %d test files, want at most %d: add the tests to the file of their source or family", tests, maxRootTestFiles)
	}
	for _, name := range sources {
		text, err := os.ReadFile(name)
		must(t, err)
		if lines := bytes.Count(text, []byte("\n")); lines > maxSourceLines {
			t.Errorf("%s has %d lines, want at most %d: move a part that needs no node to a package below internal", name, lines, maxSourceLines)
		}
	}
}
