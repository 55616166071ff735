package compat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// notLibrary lists the folders that are not part of the library. Their log lines and metrics
// never appear in a service.
var notLibrary = []string{"bench", "examples", "fuzzy", "testing", "tools"}

// loggedTexts lists the log messages and metric names in the library's source. They must stay
// stable, because alerts and dashboards depend on them.
func loggedTexts(t *testing.T, root string) (lines []string) {
	t.Helper()
	must(t, filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() && slices.Contains(notLibrary, d.Name()) {
			return fs.SkipDir
		}
		if !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			return err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				lines = append(lines, textsOf(n)...)
			case *ast.CompositeLit: // the parts of a metric's name
				if parts := literals(n.Elts); len(parts) > 1 && parts[0] == "raft" {
					lines = append(lines, "metric, "+strings.Join(parts, "."))
				}
			}
			return true
		})
		return nil
	}))
	slices.Sort(lines)
	return slices.Compact(lines)
}

// metricPrefixes maps each helper function that builds a metric name to the prefix that the
// function adds.
var metricPrefixes = map[string]string{"name": "raft.boltdb.", "metric": "raft.replication."}

// textsOf returns the log messages or the metric name in a call expression. A log message is the
// first argument after the name of a logger method, as in Info("text") or Failed(now, logger.Info,
// "text").
func textsOf(call *ast.CallExpr) (lines []string) {
	if f, ok := call.Fun.(*ast.Ident); ok && metricPrefixes[f.Name] != "" {
		return []string{"metric, " + metricPrefixes[f.Name] + strings.Join(literals(call.Args), ".")}
	}
	before := call.Fun
	for _, arg := range call.Args {
		method, ok := before.(*ast.SelectorExpr)
		if ok && slices.Contains([]string{"Debug", "Info", "Warn", "Error"}, method.Sel.Name) {
			if text, _ := fixedStart(arg); text != "" {
				lines = append(lines, "log, "+strings.TrimSpace(text))
			}
		}
		before = arg
	}
	return lines
}

// fixedStart returns the constant prefix of a string concatenation, and whether the whole
// expression is constant.
func fixedStart(e ast.Expr) (text string, isWhole bool) {
	if sum, ok := e.(*ast.BinaryExpr); ok && sum.Op == token.ADD {
		if text, isWhole = fixedStart(sum.X); !isWhole {
			return text, false
		}
		more, isWhole := fixedStart(sum.Y)
		return text + more, isWhole
	}
	values := literals([]ast.Expr{e})
	return strings.Join(values, ""), values != nil
}

// literals returns the values of a list of string literals, or nil if the list contains any other
// expression.
func literals(list []ast.Expr) (values []string) {
	for _, e := range list {
		lit, ok := e.(*ast.BasicLit)
		if !ok || lit.Kind != token.STRING {
			return nil
		}
		value, err := strconv.Unquote(lit.Value)
		if err != nil {
			return nil
		}
		values = append(values, value)
	}
	return values
}
