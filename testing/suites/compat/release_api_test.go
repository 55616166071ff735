package compat

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// releasedPackages are the folders of all packages that programs import.
var releasedPackages = []string{".", "raftadmin", "raftboltdb", "raftgroups", "raftgrpc", "raftnode", "raftonce", "raftwal", "testing/rafttest", "testing/rafttest/hosttest"}

// Everything that a release has exported is still there and has the same type, and an interface has no method more:
// programs may implement it. Texts of log lines are there, too, and may go on behind what they were, and the names of
// metrics. Each list has what its release has added to those before it; the first ones are those of hashicorp/raft and
// raft-boltdb. What was judged to be right in spite of that is in testdata/gone.txt, with the reason.
func TestReleasedAPI(t *testing.T) {
	have := loggedTexts(t, "../../..")
	for _, dir := range releasedPackages {
		have = append(have, exportedAPI(t, dir, "")...)
	}
	files, err := filepath.Glob("testdata/releases/*.txt")
	must(t, err)
	released := map[string]string{} // with the file of each line
	for _, file := range files {
		for _, line := range readList(t, "releases/"+filepath.Base(file)) {
			released[line] = filepath.Base(file)
		}
	}
	if *release != "" {
		var added strings.Builder
		for _, line := range have {
			if released[line] == "" {
				added.WriteString(line + "\n")
			}
		}
		must(t, os.WriteFile("testdata/releases/"+*release+".txt", []byte(added.String()), 0o644))
	}
	gone := readList(t, "gone.txt")
	for line, file := range released {
		if strings.HasPrefix(line, "pkg raftmdb,") && !slices.Contains(releasedPackages, "raftmdb") {
			continue // it is not built here
		}
		isThere := slices.ContainsFunc(have, func(h string) bool {
			return h == line || strings.HasPrefix(line, "log, ") && strings.HasPrefix(h, line)
		})
		if !isThere && !slices.Contains(gone, line) {
			t.Errorf("%s has, and programs use: %s%s\nBring it back, or see CONTRIBUTING.md, Releases", file, line, similar(have, line))
		}
	}
}
