package compat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/suites/internal/program"
)

// This checkout has the exported API and the metrics of the last release, and the log messages that
// its manual lists. A break passes only if the changelog names it in an upgrade step.
func TestBreaksSinceTheLastRelease(t *testing.T) {
	if err := program.CheckRelease(t.Context(), "..", program.LastRelease); err != nil {
		need.Missing(t, need.History, err)
	}
	source, err := program.ReleaseSource(t.Context(), "..", program.LastRelease)
	must(t, err)
	last, now := readSurface(t, source), readSurface(t, "../../..")
	if len(last.api) == 0 || len(last.metrics) == 0 || len(last.messages) == 0 {
		t.Fatalf("found %d lines of API, %d metrics and %d log messages in the last release",
			len(last.api), len(last.metrics), len(last.messages))
	}
	for _, b := range unannounced(last, now, readText(t, "../../../CHANGELOG.md")) {
		t.Errorf("the last release has %s\nBring it back, or name `%s` under \"Before you upgrade\" in CHANGELOG.md.", b.what, b.name)
	}
}

// surface is what programs and alerts may rely on in one version of the library.
type surface struct {
	api      []string // in the format of [TestAPI]
	metrics  []string // from the manual, which raftadmin's TestManual…Metrics compare with the code
	messages []string // the log messages that the manual lists
	logged   []string // the string literals of the functions that mention a logger
	texts    []string // all string literals
}

// readSurface reads the surface of the repository at root.
func readSurface(t *testing.T, root string) surface {
	s := surface{
		api:     loadAPI(t, root, "", ".", "./bench/...", "./raft...", "./testing/rafttest/..."),
		metrics: quotedIn(readText(t, root+"/docs/reference/metrics.md"), "(?m)^\\| (`raft[^|]*)"),
		messages: slices.Concat(
			quotedIn(readText(t, root+"/docs/reference/logs.md"), "(?m)^\\| (`[^|]*)"),
			quotedIn(readText(t, root+"/testing/house/testdata/log-messages.md"), "(?m)^\\| [A-Z]+ \\| (`[^`]*`)")),
	}
	s.logged, s.texts = stringLiterals(t, root)
	modules, err := filepath.Glob(root + "/raft*/go.mod")
	must(t, err)
	for _, module := range modules {
		// raftmdb compiles only where the build tag lmdb is set.
		if dir := filepath.Dir(module); filepath.Base(dir) != "raftmdb" || layouts["lmdb"] != nil {
			s.api = append(s.api, loadAPI(t, dir, "", "./...")...)
		}
	}
	return s
}

func readText(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

var quoted = regexp.MustCompile("`([^`]+)`")

// quotedIn returns what stands in backquotes within the first group of each match of the pattern.
func quotedIn(page, pattern string) (list []string) {
	for _, part := range regexp.MustCompile(pattern).FindAllStringSubmatch(page, -1) {
		for _, q := range quoted.FindAllStringSubmatch(part[1], -1) {
			list = append(list, strings.Join(strings.Fields(q[1]), " "))
		}
	}
	return list
}

// stringLiterals returns the string literals of the library's functions that mention a logger, and
// those of the whole library.
func stringLiterals(t *testing.T, root string) (logged, all []string) {
	must(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".git", "bench", "examples", "fuzzy", "testing", "testkit"}, d.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			return err
		}
		for _, decl := range file.Decls {
			var literals []string
			logs := false
			for node := range ast.Preorder(decl) {
				switch node := node.(type) {
				case *ast.Ident:
					logs = logs || strings.HasSuffix(strings.ToLower(node.Name), "logger") || node.Name == "Warn" || node.Name == "Info"
				case *ast.BasicLit:
					if text, err := strconv.Unquote(node.Value); err == nil {
						literals = append(literals, text)
					}
				}
			}
			all = append(all, literals...)
			if logs {
				logged = append(logged, literals...)
			}
		}
		return nil
	}))
	return logged, all
}

// hasLost reports whether a log message of last is gone. It looks where last has the message, so
// that an error with the same words does not hide the loss. Of a message that is put together at
// run time, only the row in the manual can be found. A text may go on after the message.
func hasLost(last, now surface, message string) bool {
	matches := regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(message), "…", ".*")).MatchString
	switch {
	case slices.ContainsFunc(last.logged, matches):
		return !slices.ContainsFunc(now.logged, matches)
	case slices.ContainsFunc(last.texts, matches):
		return !slices.ContainsFunc(now.texts, matches)
	}
	return !slices.Contains(now.messages, message)
}

// A breakage is something of the last release that is gone or has changed. name is what the
// changelog must call it.
type breakage struct{ name, what string }

// declared matches a line of API. Its groups are the package, the top-level name, and a field or
// method.
var declared = regexp.MustCompile(`^pkg (\w+), \w+ \(?\*?(\w+)(?:(?:\[.*?\])?\) | struct, | interface, )?([A-Z]\w*)?`)

// unannounced returns the breaks between two surfaces that no upgrade step names.
func unannounced(last, now surface, changelog string) (breaks []breakage) {
	for _, line := range last.api {
		if slices.Contains(now.api, line) || strings.HasPrefix(line, "pkg raft, const Release = ") {
			continue
		}
		m := declared.FindStringSubmatch(line)
		name := m[1] + "." + m[2]
		// A type that is gone stands for all its members.
		isType := func(line string) bool { return strings.HasPrefix(line, "pkg "+m[1]+", type "+m[2]+" ") }
		if m[3] != "" && slices.ContainsFunc(now.api, isType) {
			name += "." + m[3]
		}
		breaks = append(breaks, breakage{name, line + similar(now.api, line)})
	}
	for _, metric := range last.metrics {
		if !slices.Contains(now.metrics, metric) {
			name, _, _ := strings.Cut(metric, "{")
			breaks = append(breaks, breakage{name, "the metric " + metric})
		}
	}
	for _, message := range last.messages {
		if hasLost(last, now, message) {
			breaks = append(breaks, breakage{message, "the log message " + strconv.Quote(message)})
		}
	}
	_, unreleased, _ := strings.Cut(changelog, "\n## Unreleased\n")
	unreleased, _, _ = strings.Cut(unreleased, "\n## ")
	// The steps end at the next line that is neither empty, an item nor indented.
	named := quotedIn(unreleased, `(?m)^Before you upgrade:(.*(?:\n(?:[- ].*)?$)*)`)
	return slices.DeleteFunc(breaks, func(b breakage) bool { return slices.Contains(named, b.name) })
}

func TestBreaksAreFoundAndExcused(t *testing.T) {
	// version writes a small repository, with some words replaced, and reads its surface.
	version := func(t *testing.T, changes ...string) surface {
		root := t.TempDir()
		for name, text := range map[string]string{
			"go.mod": "module example.com/raft\n",
			"raft.go": `package raft
				const Release = 1
				type Config struct{ Size int }
				type FSM interface{ Apply() }
				type Node struct{ id int }
				func (*Node) Stop() {}
				func log(logger func(string)) { logger("disk is full, so writes fail") }
				func describe() string { return "disk is full" }
				const reason = "link is dead, or slow"`,
			"bench/bench.go":                         "package bench",
			"testing/rafttest/rafttest.go":           "package rafttest",
			"raftwal/internal/file/file.go":          "package file; func Hidden() {}",
			"raftgrpc/go.mod":                        "module example.com/raft/raftgrpc\n",
			"raftgrpc/grpc.go":                       "package raftgrpc; func Dial(string) {}",
			"docs/reference/metrics.md":              "| `raft.apply`, `raft_behind{member}` | Meaning |",
			"docs/reference/logs.md":                 "| `disk is full`, `link is dead` | Repair it. |",
			"testing/house/testdata/log-messages.md": "| WARN | `built at run time` | `key` |",
		} {
			path := filepath.Join(root, name)
			must(t, os.MkdirAll(filepath.Dir(path), 0o755))
			must(t, os.WriteFile(path, []byte(strings.NewReplacer(changes...).Replace(text)), 0o644))
		}
		return readSurface(t, root)
	}
	last := version(t)
	for _, tt := range []struct {
		about   string
		changes []string
		want    []string
	}{
		{"no break", []string{"= 1", "= 2", "Size int", "Size, More int", "Hidden", "Other", "writes fail", "add space"}, nil},
		{"a changed field", []string{"Size int", "Size uint"}, []string{"raft.Config.Size"}},
		{"a removed method", []string{"Stop", "stop"}, []string{"raft.Node.Stop"}},
		{"a removed type", []string{"Node", "node"}, []string{"raft.Node"}},
		{"a larger interface", []string{"Apply()", "Apply(); Close()"}, []string{"raft.FSM"}},
		{"another module", []string{"Dial(string)", "Dial(int)"}, []string{"raftgrpc.Dial"}},
		{"metrics", []string{"raft.apply", "raft.applied", "{member}", "{peer}"}, []string{"raft.apply", "raft_behind"}},
		{"log messages", []string{"disk is full,", "no space,", "dead,", "down,", "built at", "made at"},
			[]string{"disk is full", "link is dead", "built at run time"}},
	} {
		t.Run(tt.about, func(t *testing.T) {
			now := version(t, tt.changes...)
			step := "- Do without\n  `" + strings.Join(tt.want, "` and `") + "`.\n"
			const head = "# Changelog\n\n## Unreleased\n\nBefore you upgrade:\n\n- Stop.\n"
			for changelog, want := range map[string][]string{
				head:                         tt.want,
				head + step:                  nil,
				head + "\nFixed:\n\n" + step: tt.want,
				head + "\n## Release 1\n\nBefore you upgrade:\n\n" + step: tt.want,
			} {
				var got []string
				for _, b := range unannounced(last, now, changelog) {
					got = append(got, b.name)
				}
				if got = slices.Compact(got); !slices.Equal(got, want) {
					t.Errorf("got the breaks %q, want %q, with this changelog:\n%s", got, want, changelog)
				}
			}
		})
	}
}
