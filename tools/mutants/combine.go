package main

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
	"strings"
)

// switchName names the environment variable that selects the active mutant. Each package with
// mutants gets a Go variable of the same name.
const switchName = "MUTANT"

// combine returns one source file that contains all the given mutants, each behind a run-time
// switch. This avoids a separate build for each mutant, which would take longer than most tests.
// Each mutant becomes a mutated copy of the function that it changes. The original function calls
// that copy when the switch names the mutant. The second result lists the mutants that cannot be
// switched this way.
func combine(source string, all []mutant) (combined string, left []mutant, err error) {
	original, err := parseDecls(source)
	if err != nil {
		return "", nil, err
	}
	var edits []insertion
	for _, m := range all {
		mutated, err := m.apply(source)
		if err != nil {
			return "", nil, err
		}
		changed, err := parseDecls(mutated)
		if err != nil {
			return "", nil, fmt.Errorf("%s: %w", m.name, err)
		}
		more, ok := switched(original, changed, m.name)
		if !ok {
			left = append(left, m)
		}
		edits = append(edits, more...)
	}
	slices.SortStableFunc(edits, func(a, b insertion) int { return cmp.Compare(a.at, b.at) })
	var b strings.Builder
	at := 0
	for _, e := range edits {
		b.WriteString(source[at:e.at])
		b.WriteString(e.text)
		at = e.at
	}
	b.WriteString(source[at:])
	return b.String(), left, nil
}

// insertion is text that is put into a source at an offset.
type insertion struct {
	at   int
	text string
}

// decl is a declaration together with the source that contains it.
type decl struct {
	ast.Decl
	source string
}

// offset converts a position to an offset in the source. The file is the only one in its
// FileSet, so positions begin at 1.
func offset(p token.Pos) int { return int(p) - 1 }

func (d decl) text(from, to token.Pos) string { return d.source[offset(from):offset(to)] }

func parseDecls(source string) ([]decl, error) {
	f, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	decls := make([]decl, len(f.Decls))
	for i, d := range f.Decls {
		decls[i] = decl{d, source}
	}
	return decls, nil
}

// switched returns the insertions that add a mutant to the original source, behind a run-time
// switch. That works only if the mutant changes nothing but the body of one function. Otherwise
// switched returns false.
func switched(original, changed []decl, name string) ([]insertion, bool) {
	if len(original) != len(changed) {
		return nil, false
	}
	var edits []insertion
	for i, was := range original {
		is := changed[i]
		if was.text(was.Pos(), was.End()) == is.text(is.Pos(), is.End()) {
			continue
		}
		a, isFunc := was.Decl.(*ast.FuncDecl)
		b, stillFunc := is.Decl.(*ast.FuncDecl)
		if !isFunc || !stillFunc || len(edits) > 0 || was.text(a.Pos(), a.Body.Lbrace) != is.text(b.Pos(), b.Body.Lbrace) {
			return nil, false
		}
		copied := a.Name.Name + "_" + strings.ReplaceAll(name, "-", "_")
		call, ok := callOf(a, copied)
		if !ok {
			return nil, false
		}
		edits = []insertion{
			{offset(a.Body.Lbrace) + 1, fmt.Sprintf(" if %s == %q { %s }; ", switchName, name, call)},
			{offset(a.End()), "\n\n" + is.text(b.Pos(), b.Name.Pos()) + copied + is.text(b.Name.End(), b.End())},
		}
	}
	return edits, len(edits) > 0
}

// callOf generates code to be inserted into the body of f. The code forwards f's arguments to the
// function whose name is in the parameter other, and then returns. The result ok is false if a
// parameter of f has no name. It is also false if f calls recover, because recover would have no
// effect in the nested call.
func callOf(f *ast.FuncDecl, other string) (call string, ok bool) {
	ok = !recovers(f.Body)
	names := func(l *ast.FieldList) (all []string) {
		if l == nil {
			return nil
		}
		for _, field := range l.List {
			ok = ok && len(field.Names) > 0
			for _, n := range field.Names {
				ok = ok && n.Name != "_"
				all = append(all, n.Name)
			}
			if _, variadic := field.Type.(*ast.Ellipsis); variadic && len(all) > 0 {
				all[len(all)-1] += "..."
			}
		}
		return all
	}
	call = other
	if receiver := names(f.Recv); len(receiver) > 0 {
		call = receiver[0] + "." + call
	}
	if types := names(f.Type.TypeParams); len(types) > 0 {
		call += "[" + strings.Join(types, ", ") + "]"
	}
	call += "(" + strings.Join(names(f.Type.Params), ", ") + ")"
	if f.Type.Results != nil {
		return "return " + call, ok
	}
	return call + "; return", ok
}

func recovers(body ast.Node) (found bool) {
	ast.Inspect(body, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok {
			f, ok := call.Fun.(*ast.Ident)
			found = found || ok && f.Name == "recover"
		}
		_, inner := n.(*ast.FuncLit)
		return !inner
	})
	return found
}

// switchSource returns a Go file that declares the switch variable, in the same package as
// source.
func switchSource(source string) (string, error) {
	f, err := parser.ParseFile(token.NewFileSet(), "", source, parser.PackageClauseOnly)
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("package %s\n\nimport \"os\"\n\nvar %s = os.Getenv(%[2]q)\n", f.Name.Name, switchName), nil
}
