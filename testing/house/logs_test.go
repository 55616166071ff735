package house

import (
	"bytes"
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file checks the library's log lines.

// loggingPackages are the directories of the packages that users import, and of the internal ones
// that those packages need. The quick suite checks only the root.
func loggingPackages(t *testing.T) (dirs []string) {
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "bench", "examples", "fuzzy", "testing", "testkit", "testdata"}, entry.Name()):
			return filepath.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") || slices.Contains(dirs, filepath.Dir(path)):
			return nil
		}
		source, err := os.ReadFile(path)
		if bytes.Contains(bytes.ToLower(source), []byte("logger")) {
			dirs = append(dirs, filepath.Dir(path))
		}
		return err
	})
	must(t, err)
	return need.Size([]string{"."}, dirs)
}

// Every log line must be plain JSON for any logger:
//
//   - Each value is a string, a plain number or an error. A struct would become an object, an enum a
//     number, and a duration nanoseconds.
//   - No key occurs twice, or is one that logging.Failures adds to the line.
//   - No key is one of slog's own, unless it passes through SlogLogger, which renames it.
func TestLogValuesAndKeys(t *testing.T) {
	race.Skip(t)
	enterRepository(t)
	lists := 0
	for _, dir := range loggingPackages(t) {
		fset := token.NewFileSet()
		files, _, info := typeCheck(t, fset, dir)
		for _, file := range files {
			for node := range ast.Preorder(file) {
				pairs, reserved := loggedPairs(node, info)
				lists += min(len(pairs), 1)
				for pair := range slices.Chunk(pairs, 2) {
					key, place := constantText(pair[0], info), fset.Position(pair[0].Pos())
					switch {
					case key == "" || len(pair) < 2:
						t.Errorf("%s: a log line needs a constant key, and then a value", place)
					case slices.Contains(reserved, key):
						t.Errorf("%s: a log line already has the key %q", place, key)
					case !isReadable(info.TypeOf(pair[1])):
						t.Errorf("%s: a log line has a value of type %v", place, info.TypeOf(pair[1]))
					}
					reserved = append(reserved, key)
				}
			}
		}
	}
	if lists < 100 {
		t.Errorf("found only %d log lines", lists)
	}
}

// loggedPairs returns the keys and values that a node of the syntax tree passes to a logger, and the
// keys that are added to them later. It takes any list of type any that follows a text and is not
// formatted, so that it also finds helpers that wrap a logger.
func loggedPairs(node ast.Node, info *types.Info) (pairs []ast.Expr, reserved []string) {
	switch node := node.(type) {
	case *ast.CompositeLit:
		if types.TypeString(info.TypeOf(node), nil) == "[]any" && len(node.Elts) > 0 && constantText(node.Elts[0], info) != "" {
			return node.Elts, nil
		}
	case *ast.CallExpr:
		signature, ok := types.Unalias(info.TypeOf(node.Fun)).Underlying().(*types.Signature)
		if !ok || !signature.Variadic() || node.Ellipsis.IsValid() {
			return nil, nil
		}
		name, first := types.ExprString(node.Fun), signature.Params().Len()-1
		element := signature.Params().At(first).Type().(*types.Slice).Elem()
		if !types.Identical(element, types.Universe.Lookup("any").Type()) || isFormatting(name, signature) {
			return nil, nil
		}
		if selector, ok := node.Fun.(*ast.SelectorExpr); ok {
			switch receiver := types.TypeString(info.TypeOf(selector.X), nil); {
			case strings.HasPrefix(strings.TrimPrefix(receiver, "*"), "testing."):
				return nil, nil // A test helper reports a failure.
			case receiver == "*log/slog.Logger":
				reserved = []string{slog.TimeKey, slog.LevelKey, slog.MessageKey, slog.SourceKey}
			case strings.Contains(receiver, "internal/logging."):
				reserved = []string{"failures", "lasting", "lasted"}
			}
		}
		return node.Args[min(first, len(node.Args)):], reserved
	}
	return nil, nil
}

// isFormatting reports whether a variadic function prints its arguments instead of logging them.
func isFormatting(name string, signature *types.Signature) bool {
	params := signature.Params()
	return strings.HasPrefix(name, "fmt.") || name == "append" || params.Len() > 1 && params.At(params.Len()-2).Name() == "format"
}

// isLogging reports whether a call logs through a logger or a logging.Failures. Calls that only pass
// on an argument list do not count.
func isLogging(call *ast.CallExpr, info *types.Info) bool {
	signature, ok := info.TypeOf(call.Fun).(*types.Signature)
	if !ok || !signature.Variadic() || call.Ellipsis.IsValid() {
		return false
	}
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return false
	}
	receiver := types.TypeString(info.TypeOf(selector.X), nil)
	return strings.HasSuffix(receiver, "hclog.Logger") || strings.Contains(receiver, "internal/logging.")
}

func isReadable(t types.Type) bool {
	if types.Implements(t, types.Universe.Lookup("error").Type().Underlying().(*types.Interface)) {
		return true
	}
	basic, ok := t.Underlying().(*types.Basic)
	if !ok {
		return false
	}
	_, isNamed := t.(*types.Named)
	return basic.Info()&types.IsString != 0 || !isNamed
}

// Every log line that the manual promises to users of hashicorp/raft exists in the code, with the
// same level and keys.
func TestDocumentedLogLines(t *testing.T) {
	need.Slow(t)
	race.Skip(t)
	enterRepository(t)
	var lines []logLine
	for _, dir := range []string{".", "internal/snapdir", "internal/transport"} {
		files, _, info := typeCheck(t, token.NewFileSet(), dir)
		lines = append(lines, logLines(files, info)...)
	}
	doc, err := os.ReadFile("testing/house/testdata/log-messages.md")
	if err != nil {
		t.Fatal(err)
	}
	row := regexp.MustCompile("(?m)^\\| (INFO|WARN|ERROR) \\| `([^`…]+).* \\|(.*)\\|$")
	rows := row.FindAllStringSubmatch(string(doc), -1)
	if len(rows) < 40 {
		t.Fatalf("found %d log lines in the document", len(rows))
	}
	for _, row := range rows {
		level, text, keys := row[1], row[2], strings.FieldsFunc(row[3], func(r rune) bool { return r == '`' })
		found := slices.ContainsFunc(lines, func(l logLine) bool {
			return strings.EqualFold(l.level, level) && (strings.HasPrefix(l.text, text) || l.isBegun && strings.HasPrefix(text, l.text)) &&
				!slices.ContainsFunc(keys, func(key string) bool { return strings.TrimSpace(key) != "" && !slices.Contains(l.keys, key) })
		})
		if !found {
			t.Errorf("no line %s %q with keys %q", level, text, keys)
		}
	}
}

// logLine describes one logging call in the source.
type logLine struct {
	level, text string

	// If set, text is only the constant prefix of a message that is built at run time.
	isBegun bool

	keys []string
}

// logLines returns all logging calls in the files. Each result lists the call's own keys, plus
// every key that is passed to a logger's With method.
func logLines(files []*ast.File, info *types.Info) (lines []logLine) {
	var common []string
	for _, file := range files {
		ast.Inspect(file, func(node ast.Node) bool {
			call, ok := node.(*ast.CallExpr)
			if !ok || !isLogging(call, info) {
				return true
			}
			first := info.TypeOf(call.Fun).(*types.Signature).Params().Len() - 1
			var l logLine
			for i := first; i < len(call.Args); i += 2 {
				l.keys = append(l.keys, constantText(call.Args[i], info))
			}
			if first == 0 {
				common = append(common, l.keys...)
				return true
			}
			l.level = call.Fun.(*ast.SelectorExpr).Sel.Name
			if log, ok := call.Args[max(first-2, 0)].(*ast.SelectorExpr); ok && first > 1 {
				l.level = log.Sel.Name
			} else if first > 1 && strings.Contains(types.ExprString(call.Args[first-2]), "levelOfFailure") {
				l.level = "Error" // unless the failure is expected
			}
			text := call.Args[first-1]
			for sum, ok := text.(*ast.BinaryExpr); ok && info.Types[text].Value == nil; sum, ok = text.(*ast.BinaryExpr) {
				text, l.isBegun = sum.X, true
			}
			l.text = constantText(text, info)
			if l.text != "" {
				lines = append(lines, l)
			}
			return true
		})
	}
	for i := range lines {
		lines[i].keys = append(lines[i].keys, common...)
	}
	return lines
}

// constantText returns the value of a constant string expression, or "" for any other expression.
func constantText(e ast.Expr, info *types.Info) string {
	if v := info.Types[e].Value; v != nil && v.Kind() == constant.String {
		return constant.StringVal(v)
	}
	return ""
}
