package main

import (
	"errors"
	"fmt"
	gobuild "go/build"
	"go/token"
	"go/types"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/typecheck"
)

// The lines that each mutant replaces must still exist in the source, exactly once.
func TestMutantsApply(t *testing.T) {
	all, err := parse(list)
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 30 || len(all) > 300 {
		t.Errorf("%d mutants, want 30 to 300: each quotes code, and so makes changes dearer", len(all))
	}
	for _, m := range all {
		source, err := os.ReadFile(filepath.Join("..", "..", m.file))
		if err != nil {
			t.Error(err)
			continue
		}
		if _, err := m.apply(string(source)); err != nil {
			t.Error(err)
		}
	}
}

// Each build of `make mutants` must compile.
func TestMutantsCompile(t *testing.T) {
	need.Slow(t)
	all, err := parse(list)
	if err != nil {
		t.Fatal(err)
	}
	l, err := newLab(filepath.Join("..", ".."), t.TempDir(), "", all)
	if err != nil {
		t.Fatal(err)
	}
	checkTypes(t, l.together)
	for _, m := range all {
		if l.alone[m.name] {
			b, err := l.buildAlone(m)
			if err != nil {
				t.Fatal(err)
			}
			t.Run(m.name, func(t *testing.T) { checkTypes(t, b) })
		}
	}
}

// checkTypes reports the first error in each package that the build changes.
func checkTypes(t *testing.T, b *build) {
	overlays := map[string]map[string]string{}
	for file, source := range b.sources {
		dir, name := path.Split(file)
		if overlays[dir] == nil {
			overlays[dir] = map[string]string{}
		}
		overlays[dir][name] = source
	}
	if !gobuild.Default.CgoEnabled {
		delete(overlays, "raftmdb/")
	}
	for dir, overlay := range overlays {
		_, _, err := typecheck.Dir(token.NewFileSet(), filepath.Join(b.root, dir), overlay, nil)
		if typeErr := (types.Error{}); errors.As(err, &typeErr) {
			// The position is not one in the file on disk.
			at := typeErr.Fset.Position(typeErr.Pos)
			if source, ok := overlay[filepath.Base(at.Filename)]; ok {
				err = fmt.Errorf("%s: %s, in the line\n%s", at.Filename, typeErr.Msg, strings.Split(source, "\n")[at.Line-1])
			}
		}
		if err != nil {
			t.Errorf("a mutant does not compile; update it in mutants.txt: %v", err)
		}
	}
}

const sample = `
# a comment

first rules.go R1 R2
what it does
-	if a {
-		b()
+	if !a {
+		b()
`

func TestApply(t *testing.T) {
	all, err := parse(sample)
	if err != nil || len(all) != 1 {
		t.Fatal(all, err)
	}
	m := all[0]
	if m.name != "first" || m.file != "rules.go" || m.rules != "R1 R2" || m.what != "what it does" {
		t.Errorf("parsed %+v", m)
	}
	for _, tt := range []struct{ source, want, err string }{
		{"x\n\tif a {\n\t\tb()\n\t}", "x\n\tif !a {\n\t\tb()\n\t}", ""},
		{"if a {\nb()\nif a {\nb()", "", "twice, at 1 and 3"},
		{"if a {", "", "not in"},
	} {
		got, err := m.apply(tt.source)
		if got != tt.want || (err == nil) != (tt.err == "") || err != nil && !strings.Contains(err.Error(), tt.err) {
			t.Errorf("%q: %q, %v", tt.source, got, err)
		}
	}
}

func TestParseRefuses(t *testing.T) {
	for _, list := range []string{"name", "a f.go\nwhat\n-x\ny", "a f.go\nwhat\n-x\n-y", "a f.go\nw\n-x\n+y\n\na f.go\nw\n-x\n+y"} {
		if all, err := parse(list); err == nil {
			t.Errorf("the malformed list %q was accepted as %+v", list, all)
		}
	}
}

func TestVerdict(t *testing.T) {
	for _, tt := range []struct{ out, want string }{
		{"--- FAIL: TestA (0.1s)\n    --- FAIL: TestA/b (0.1s)\nFAIL", "TestA/b"},
		{"goroutine 1\npanic: oh no\n", "panic: oh no"},
		{"", "the tests failed"},
	} {
		if got := verdict(tt.out); got != tt.want {
			t.Errorf("%q: %q, want %q", tt.out, got, tt.want)
		}
	}
}

// A stage switches the slow tests on, unless it is a quick one, and refuses to pass by a skip.
func TestStageRunsWhatItSelects(t *testing.T) {
	if os.Getenv(switchName) == "in-a-stage" {
		need.Slow(t)
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	b := &build{root: ".", binaries: map[string]string{".": self}}
	for _, isQuick := range []bool{false, true} {
		s := stage{pkg: ".", args: []string{"-test.run", "^" + t.Name() + "$"}, isQuick: isQuick}
		if by, err := b.run(t.Context(), s, "in-a-stage"); by != "" || (err != nil) != isQuick {
			t.Errorf("quick %t: caught by %q, error %v", isQuick, by, err)
		}
	}
}
