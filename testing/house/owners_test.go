package house

import (
	"go/ast"
	"go/token"
	"go/types"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// protocolState lists the methods that may assign the role, the term and vote, the leader, and the
// configurations as a whole (R2).
var protocolState = map[string][]string{
	"state":     {"node.become"},
	"hardState": {"node.setHardState", "node.load"},
	"leader":    {"node.become", "node.setLeader"},
	"configs":   {"node.startLogAt", "node.loadLog", "node.continueLogFromSnapshot"},
}

// An owner's fields are assigned only by its methods, and an owner never sees the node.
func TestOwnersAloneAssignTheirState(t *testing.T) {
	enterRepository(t)
	fset := token.NewFileSet()
	files, pkg, info := typeCheck(t, fset, ".")
	seesNode := regexp.MustCompile(`\.(node|leadership|campaign)\b`)

	mayAssign := map[*types.Var][]string{}
	for _, name := range owners(t) {
		object := pkg.Scope().Lookup(name)
		if object == nil {
			t.Fatalf("docs/architecture.md lists the owner %s, which does not exist", name)
		}
		var methods []string
		for method := range object.Type().(*types.Named).Methods() {
			methods = append(methods, name+"."+method.Name())
			if seesNode.MatchString(method.Type().String()) {
				t.Errorf("%s.%s sees the node: pass values, or a narrow interface", name, method.Name())
			}
		}
		for field := range object.Type().Underlying().(*types.Struct).Fields() {
			mayAssign[field] = methods
			if seesNode.MatchString(field.Type().String()) {
				t.Errorf("%s.%s holds the node: pass values, or a narrow interface", name, field.Name())
			}
		}
	}
	node := pkg.Scope().Lookup("node")
	for name, methods := range protocolState {
		field, _, _ := types.LookupFieldOrMethod(node.Type(), true, pkg, name)
		mayAssign[field.(*types.Var)] = methods
	}

	for _, file := range files {
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			for _, target := range assignedIn(f) {
				for _, field := range fieldsChangedBy(target, info) {
					if methods, isOwned := mayAssign[field]; isOwned && !slices.Contains(methods, nameOf(f)) {
						t.Errorf("%s: %s assigns %s: let a method of its owner do that", fset.Position(target.Pos()), nameOf(f), types.ExprString(target))
					}
				}
			}
		}
	}
}

// owners returns the types that the architecture's table of owners lists for the main loop.
func owners(t *testing.T) (names []string) {
	page, err := os.ReadFile("docs/architecture.md")
	must(t, err)
	for _, row := range regexp.MustCompile(`(?m)^\| (.*?) \| main loop \|`).FindAllStringSubmatch(string(page), -1) {
		names = append(names, strings.Split(strings.ReplaceAll(row[1], "`", ""), ", ")...)
	}
	if len(names) == 0 {
		t.Fatal("docs/architecture.md has no table of owners")
	}
	return names
}

// assignedIn returns the expressions that a function assigns, increments or decrements.
func assignedIn(f *ast.FuncDecl) (targets []ast.Expr) {
	for n := range ast.Preorder(f) {
		switch n := n.(type) {
		case *ast.AssignStmt:
			targets = append(targets, n.Lhs...)
		case *ast.IncDecStmt:
			targets = append(targets, n.X)
		}
	}
	return targets
}

// fieldsChangedBy returns the field that an assignment to target changes, and the fields that contain
// it without a pointer in between.
func fieldsChangedBy(target ast.Expr, info *types.Info) []*types.Var {
	switch e := ast.Unparen(target).(type) {
	case *ast.IndexExpr:
		return fieldsChangedBy(e.X, info)
	case *ast.SelectorExpr:
		field, _ := info.Uses[e.Sel].(*types.Var)
		if _, isPointer := info.TypeOf(e.X).(*types.Pointer); isPointer {
			return []*types.Var{field}
		}
		return append(fieldsChangedBy(e.X, info), field)
	default:
		return nil
	}
}

// nameOf returns a function's name, after that of its receiver's type if it has one.
func nameOf(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return f.Name.Name
	}
	return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "." + f.Name.Name
}
