package house

import (
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// owners lists, for each field of the protocol's state, the functions that may assign it.
var owners = map[string][]string{
	"state":     {"node.become"},
	"hardState": {"node.setHardState", "node.load"},
	"leader":    {"node.become", "node.setLeader"},
	"configs":   {"node.startLogAt", "node.loadLog", "node.continueLogFromSnapshot"},
	"commit":    {"commitment.abandonAfter", "commitment.raise", "commitment.raiseAtStart", "commitment.raiseInDispute", "commitment.raiseToSnapshot"},

	"election.at":    nil, // only the methods of electionTimer
	"election.heard": nil,
}

// namesakes are the functions, with their targets, that assign fields of other types that have one
// of those names.
var namesakes = []string{
	"node.noteLeaderCommit n.forwarding.commit", "node.rewindTo n.forwarding.commit", "writer.flush w.inFlightBatch.commit",
	"node.publish s.leader", "writer.holdBack p.hardState", "writer.setHardState w.pending.hardState", "loadedLog.joinAbove l.configs",
}

// The fields are recognized by their names, because checking the types would take seconds.
func TestOnlyOwnersAssignProtocolState(t *testing.T) {
	enterRepository(t)
	found := map[string]map[string]bool{}
	for _, file := range sourceFiles(t) {
		for _, decl := range file.Decls {
			f, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			for _, target := range assignedIn(f) {
				for field := range owners {
					if strings.HasSuffix(target, "."+field) && !slices.Contains(namesakes, nameOf(f)+" "+target) {
						if found[field] == nil {
							found[field] = map[string]bool{}
						}
						found[field][nameOf(f)] = true
					}
				}
			}
		}
	}
	for field, want := range owners {
		if got := slices.Sorted(maps.Keys(found[field])); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
			t.Errorf("%s is assigned in %v, but its owners are %v", field, got, want)
		}
	}
}

// assignedIn returns the text of each expression that a function assigns, increments or decrements.
func assignedIn(f *ast.FuncDecl) (targets []string) {
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			for _, target := range n.Lhs {
				targets = append(targets, types.ExprString(target))
			}
		case *ast.IncDecStmt:
			targets = append(targets, types.ExprString(n.X))
		}
		return true
	})
	return targets
}

// nameOf returns a function's name, after that of its receiver's type if it has one.
func nameOf(f *ast.FuncDecl) string {
	if f.Recv == nil {
		return f.Name.Name
	}
	return strings.TrimPrefix(types.ExprString(f.Recv.List[0].Type), "*") + "." + f.Name.Name
}

// Every other component gets its arguments, or an interface with the few methods that it needs.
func TestOnlyRolesHoldTheNode(t *testing.T) {
	enterRepository(t)
	var holders []string
	for _, file := range sourceFiles(t) {
		ast.Inspect(file, func(n ast.Node) bool {
			spec, ok := n.(*ast.TypeSpec)
			if !ok {
				return true
			}
			if s, ok := spec.Type.(*ast.StructType); ok {
				for _, field := range s.Fields.List {
					if held := types.ExprString(field.Type); held == "*node" || len(field.Names) == 0 && (held == "*leadership" || held == "*campaign") {
						holders = append(holders, spec.Name.Name)
					}
				}
			}
			return true
		})
	}
	slices.Sort(holders)
	if want := []string{"campaign", "leadership"}; !slices.Equal(holders, want) {
		t.Errorf("the types %v hold a *node, but only %v may", holders, want)
	}
}

// sourceFiles parses the files of the root package, except its tests.
func sourceFiles(t *testing.T) (files []*ast.File) {
	names, err := filepath.Glob("*.go")
	must(t, err)
	for _, name := range names {
		if !strings.HasSuffix(name, "_test.go") {
			files = append(files, parse(t, token.NewFileSet(), name, nil))
		}
	}
	return files
}

// The fields are recognized by the names that the code gives to requests and responses.
func TestOneFileKnowsTheFieldsOfForwardedMessages(t *testing.T) {
	enterRepository(t)
	use := regexp.MustCompile(`ForwardRequest\{|\b(req|resp)\.(Session|Number|Commands|Server|Address|Indexes|Status)\b`)
	names, err := filepath.Glob("*.go")
	must(t, err)
	for _, name := range names {
		source, err := os.ReadFile(name)
		must(t, err)
		if found := use.Find(source); found != nil && name != "forward_messages.go" && !strings.HasSuffix(name, "_test.go") {
			t.Errorf("%s has %s: use a constructor or an accessor of forward_messages.go", name, found)
		}
	}
}
