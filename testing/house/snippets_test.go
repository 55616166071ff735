package house

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// snippetSources are the files from which the manual takes its Go code. The tests compile
// them all.
var snippetSources = []string{
	"example_durable_test.go", "examples/counter/*.go", "examples/locks/sessions.go",
	"examples/locks/locks_test.go",
	"raftstate/internal/recipes/*.go",
	"testing/nodes/discovery_test.go",
	"testing/nodes/manual_test.go",
	"testing/nodes/migration_test.go",
	"testing/suites/manual/compound_keys_test.go",
}

// Each paragraph of Go code in the manual stands in one of the snippetSources, apart from indentation
// and trailing comments. The whole files of a guide need no copy: TestGettingStarted builds them
// from the page.
func TestManualShowsCompiledCode(t *testing.T) {
	enterRepository(t)
	ignored := regexp.MustCompile(`(?m)^[ \t]+| +//.*`)
	textOf := func(patterns ...string) map[string]string {
		texts := map[string]string{}
		for _, pattern := range patterns {
			files, err := filepath.Glob(pattern)
			must(t, err)
			for _, file := range files {
				texts[filepath.ToSlash(file)] = "\n" + ignored.ReplaceAllString(read(t, file), "")
			}
		}
		return texts
	}
	var compiled string
	for _, source := range textOf(snippetSources...) {
		compiled += source
	}
	block, checked := regexp.MustCompile("(?s)\n```go\n(.*?)\n```"), 0
	for page, text := range textOf("README.md", "SECURITY.md", "docs/*.md", "docs/*/*.md") {
		for _, m := range block.FindAllStringSubmatch(text, -1) {
			if strings.HasPrefix(page, "docs/guides/") && strings.HasPrefix(m[1], "package ") {
				continue
			}
			checked++
			for code := range strings.SplitSeq(m[1], "\n\n") {
				if !strings.Contains(compiled, "\n"+code+"\n") {
					t.Errorf("none of %q has this code of %s:\n%s", snippetSources, page, code)
				}
			}
		}
	}
	if checked == 0 {
		t.Error("the manual has no code")
	}
}
