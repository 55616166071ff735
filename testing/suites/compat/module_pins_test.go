package compat

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/mod/modfile"
)

// builtVersions are the only versions of hashicorp/raft that tests and benchmarks may download.
var builtVersions = []string{"v1.6.0", "v1.7.3"}

// Every module file that requires hashicorp/raft replaces it, by a directory or by one of the
// builtVersions. A require line alone is only a minimum, which any dependency can raise.
func TestModuleFilesPinHashicorpRaft(t *testing.T) {
	const root = "../../.."
	must(t, filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && path != root && strings.HasPrefix(entry.Name(), "."):
			return fs.SkipDir
		case filepath.Ext(path) == ".mod":
			checkPin(t, path)
		}
		return nil
	}))
}

func checkPin(t *testing.T, path string) {
	const module = "github.com/hashicorp/raft"
	text, err := os.ReadFile(path)
	must(t, err)
	file, err := modfile.Parse(path, text, nil)
	must(t, err)
	isPinned := false
	for _, r := range file.Replace {
		isPinned = isPinned || r.Old.Path == module && r.Old.Version == ""
		if r.New.Path == module && !slices.Contains(builtVersions, r.New.Version) {
			t.Errorf("%s selects %v, want one of %v", path, r.New, builtVersions)
		}
	}
	if !isPinned && slices.ContainsFunc(file.Require, func(r *modfile.Require) bool { return r.Mod.Path == module }) {
		t.Errorf("%s requires %s, and has no replace line for all its versions", path, module)
	}
}
