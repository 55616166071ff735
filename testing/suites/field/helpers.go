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

// clusterHelper matches the test helpers that a file takes from package rafttest if it makes a
// cluster. Other files keep the mocks of package raft.
var clusterHelper = regexp.MustCompile(`^(MakeCluster\w*|Mock\w+)$`)

// importHelpers rewrites the Go files below dir so that they import the test helpers from the
// import path in the parameter helpers. A project that moves to this library would make the same
// change. Nothing else in the files changes.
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

// withHelpersFrom rewrites one Go file so that it imports the test helpers from the given import
// path instead of from package raft. It returns nil if the file uses no test helper.
func withHelpersFrom(helpers string, text []byte) ([]byte, error) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "", text, parser.ParseComments)
	if err != nil {
		return nil, err
	}
	if !bytes.Contains(text, []byte("raft.MakeCluster")) {
		return nil, nil
	}
	found := false
	ast.Inspect(file, func(n ast.Node) bool {
		selector, ok := n.(*ast.SelectorExpr)
		if !ok || !clusterHelper.MatchString(selector.Sel.Name) {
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
