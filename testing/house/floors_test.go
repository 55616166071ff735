package house

import (
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// floors lists the root's files that can be read without knowing the node. All others are the node.
var floors = []string{
	"config.go configuration.go errors.go log.go future.go fsm.go snapshot.go transport.go status.go",
	"inmem_store.go inmem_transport.go file_snapshot.go net_transport.go wire.go ask.go mock.go mock_batch.go",
	"rules.go stored_log.go stored_records.go stored_snapshots.go stored_history.go recovery.go",
}

func floorOf(file string) int {
	if i := slices.IndexFunc(floors, func(f string) bool { return slices.Contains(strings.Fields(f), filepath.Base(file)) }); i >= 0 {
		return i
	}
	return len(floors)
}

// No file uses a name of a higher floor, except that Config holds a Coordinator, and Observation a Raft.
func TestFloorsLookOnlyDown(t *testing.T) {
	race.Skip(t)
	enterRepository(t)
	fset := token.NewFileSet()
	_, pkg, info := typeCheck(t, fset, ".")
	for id, object := range info.Uses {
		from, to := fset.Position(id.Pos()), fset.Position(object.Pos())
		isHandle := slices.Contains([]string{"config.go Coordinator", "config.go checkConfig", "status.go Raft"}, filepath.Base(from.Filename)+" "+id.Name)
		if object.Pkg() == pkg && floorOf(from.Filename) < floorOf(to.Filename) && !isHandle {
			t.Errorf("%s uses %s of %s, which is on a higher floor", from, id.Name, to.Filename)
		}
	}
}
