// Package typecheck checks the types of a package in this process, against the export data of its
// imports. That is much quicker than a build.
package typecheck

import (
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// Dir checks the package in dir, without its tests, and fills info. The overlay has sources by file
// name, which replace files of the package or are added to it. They may import os, and what the
// package depends on.
func Dir(fset *token.FileSet, dir string, overlay map[string]string, info *types.Info) ([]*ast.File, *types.Package, error) {
	// With -e, a package whose C library is missing is still listed.
	list := exec.Command("go", "list", "-e", "-export", "-deps", "-f",
		"{{.ImportPath}}\t{{.Export}}\t{{if not (or .DepOnly .Standard)}}{{join .GoFiles \" \"}} {{join .CgoFiles \" \"}}{{end}}", ".", "os")
	list.Dir = dir
	out, err := list.Output()
	if err != nil {
		return nil, nil, fmt.Errorf("%v: %w", list, err)
	}
	exports, sources := map[string]string{}, map[string]any{}
	for line := range strings.Lines(string(out)) {
		fields := strings.Split(line, "\t")
		exports[fields[0]] = fields[1]
		for name := range strings.FieldsSeq(fields[2]) {
			sources[name] = nil // the parser reads the file
		}
	}
	for name, source := range overlay {
		sources[name] = source
	}
	var files []*ast.File
	for _, name := range slices.Sorted(maps.Keys(sources)) {
		file, err := parser.ParseFile(fset, filepath.Join(dir, name), sources[name], parser.SkipObjectResolution)
		if err != nil {
			return nil, nil, err
		}
		files = append(files, file)
	}
	lookup := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	conf := types.Config{Importer: importer.ForCompiler(fset, "gc", lookup), FakeImportC: true}
	pkg, err := conf.Check(dir, fset, files, info)
	return files, pkg, err
}
