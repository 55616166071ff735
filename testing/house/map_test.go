package house

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The map in docs/architecture.md has a row for each family of the root's files, and lists each
// source file in the row of its family.
func TestMapHasEveryFile(t *testing.T) {
	enterRepository(t)
	rows := rowsOfMap(t)
	names, err := filepath.Glob("*.go")
	must(t, err)
	for _, name := range names {
		family, _, _ := strings.Cut(strings.TrimSuffix(name, ".go"), "_")
		listed, hasRow := rows[family]
		switch {
		case !hasRow:
			t.Errorf("the map has no family %s: rename %s, or add a row", family, name)
		case !strings.HasSuffix(name, "_test.go") && !slices.Contains(listed, name):
			t.Errorf("the map lacks %s in the row of %s", name, family)
		}
	}
	for family, listed := range rows {
		for _, name := range listed {
			if !slices.Contains(names, name) {
				t.Errorf("the row of %s has %s, which does not exist", family, name)
			}
		}
	}
}

// rowsOfMap returns the files that the map lists for each family.
func rowsOfMap(t *testing.T) map[string][]string {
	page, err := os.ReadFile("docs/architecture.md")
	must(t, err)
	_, section, _ := strings.Cut(string(page), "\n## The map\n")
	section, _, _ = strings.Cut(section, "\n#")
	rows, fileName := map[string][]string{}, regexp.MustCompile(`\b\w+\.go\b`)
	for _, row := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\|(.*)").FindAllStringSubmatch(section, -1) {
		rows[row[1]] = fileName.FindAllString(row[2], -1)
	}
	return rows
}
