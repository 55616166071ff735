package main

import (
	"bytes"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/tools/go/ast/astutil"
)

const raftPath = "github.com/hashicorp/raft"

// helper matches the names of hashicorp/raft's test helpers, which are part of package
// raft there and a package of their own here.
var helper = regexp.MustCompile(`^(FileSnapTest|MakeCluster\w*|Mock\w+)$`)

// importHelpers makes the Go files below dir take the test helpers from a package of
// their own, as tests do that move to this library. Nothing else in them changes.
func importHelpers(dir, helpers string) error {
	if helpers == raftPath {
		return nil
	}
	return filepath.WalkDir(dir, func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") {
			return err
		}
		text, err := os.ReadFile(name)
		if err != nil || !bytes.Contains(text, []byte(`"`+raftPath+`"`)) {
			return err
		}
		changed, err := withHelpersFrom(helpers, text)
		if err != nil || changed == nil {
			return err
		}
		return os.WriteFile(name, changed, 0o644)
	})
}

// withHelpersFrom returns the text of a Go file that imports package raft with the test
// helpers taken from another package, or nil if it uses none.
func withHelpersFrom(helpers string, text []byte) ([]byte, error) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "", text, parser.ParseComments)
	if err != nil {
		return nil, err
	}
	found := false
	ast.Inspect(file, func(n ast.Node) bool {
		selector, ok := n.(*ast.SelectorExpr)
		if !ok || !helper.MatchString(selector.Sel.Name) {
			return true
		}
		if pkg, ok := selector.X.(*ast.Ident); ok && pkg.Name == "raft" {
			pkg.Name, found = path.Base(helpers), true
		}
		return true
	})
	if !found {
		return nil, nil
	}
	astutil.AddImport(fset, file, helpers)
	if !astutil.UsesImport(file, raftPath) {
		astutil.DeleteImport(fset, file, raftPath)
	}
	var changed bytes.Buffer
	err = format.Node(&changed, fset, file)
	return changed.Bytes(), err
}
