package house

import (
	"go/ast"
	"go/doc"
	"go/token"
	"go/types"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// go doc lists a function with the type that it returns, as NewRaft with Raft, unless it returns
// two types of its package. It takes error for such a type once any struct embeds that.
func TestGoDocListsFunctionsWithTheirTypes(t *testing.T) {
	race.Skip(t)
	enterRepository(t)
	fset, public := token.NewFileSet(), map[string][]*ast.File{}
	for _, name := range textFiles(t) {
		dir := path.Dir(name)
		if path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && !slices.Contains(strings.Split(dir, "/"), "internal") {
			public[dir] = append(public[dir], parse(t, fset, name, nil))
		}
	}
	for dir, files := range public {
		pkg, err := doc.NewFromFiles(fset, files, dir, doc.AllDecls) // the mode of go doc
		must(t, err)
		for _, f := range pkg.Funcs {
			if own := ownResults(pkg, f); pkg.Name != "main" && token.IsExported(f.Name) && len(own) == 1 {
				t.Errorf("%s: go doc does not list %s with %s; let structs embed an alias of error", dir, f.Name, own[0])
			}
		}
	}
}

// ownResults returns the types of a package that a function returns, also in pointers and slices.
func ownResults(pkg *doc.Package, f *doc.Func) (names []string) {
	if f.Decl.Type.Results == nil {
		return nil
	}
	for _, result := range f.Decl.Type.Results.List {
		name := strings.TrimLeft(types.ExprString(result.Type), "[]*")
		name, _, _ = strings.Cut(name, "[") // the arguments of a generic type
		if slices.ContainsFunc(pkg.Types, func(t *doc.Type) bool { return t.Name == name }) {
			names = append(names, name)
		}
	}
	return names
}
