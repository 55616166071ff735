package nodes

import (
	"context"
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftonce"
	"github.com/hashicorp/raft/raftstate"
	"github.com/hashicorp/raft/raftwal"
	"github.com/hashicorp/raft/testing/rafttest"
)

// root is the folder of the module.
var root = filepath.Join("..", "..")

// libraryErrors maps the names of this module's exported errors to their values.
var libraryErrors = map[string]error{
	"ErrAbortedByRestore":                raft.ErrAbortedByRestore,
	"ErrCantBootstrap":                   raft.ErrCantBootstrap,
	"ErrEnqueueTimeout":                  raft.ErrEnqueueTimeout,
	"ErrDiskFull":                        raft.ErrDiskFull,
	"ErrDiverged":                        raft.ErrDiverged,
	"ErrEntryTooLarge":                   raft.ErrEntryTooLarge,
	"ErrIncompatibleLogStore":            raft.ErrIncompatibleLogStore,
	"ErrLeader":                          raft.ErrLeader,
	"ErrLeadershipLost":                  raft.ErrLeadershipLost,
	"ErrLeadershipTransferInProgress":    raft.ErrLeadershipTransferInProgress,
	"ErrLogNotFound":                     raft.ErrLogNotFound,
	"ErrNoEffect":                        raft.ErrNoEffect,
	"ErrNotLeader":                       raft.ErrNotLeader,
	"ErrNotVoter":                        raft.ErrNotVoter,
	"ErrNothingNewToSnapshot":            raft.ErrNothingNewToSnapshot,
	"ErrOldVersion":                      raft.ErrOldVersion,
	"ErrPipelineReplicationNotSupported": raft.ErrPipelineReplicationNotSupported,
	"ErrPipelineShutdown":                raft.ErrPipelineShutdown,
	"ErrRaftShutdown":                    raft.ErrRaftShutdown,
	"ErrRemoved":                         raft.ErrRemoved,
	"ErrStaysNonvoter":                   raft.ErrStaysNonvoter,
	"ErrTransportShutdown":               raft.ErrTransportShutdown,
	"ErrUnsupportedProtocol":             raft.ErrUnsupportedProtocol,
	"StoreError":                         &raft.StoreError{Op: "store", Err: errors.New("disk full")},
	"raftboltdb.ErrKeyNotFound":          raftboltdb.ErrKeyNotFound,
	"raftgroups.ErrClosed":               raftgroups.ErrClosed,
	"raftgroups.DamagedReplicaError":     &raftgroups.DamagedReplicaError{},
	"raftgroups.ForeignReplicaError":     &raftgroups.ForeignReplicaError{},
	"raftgroups.HalfRemovedError":        &raftgroups.HalfRemovedError{},
	"raftonce.ErrBadTicket":              raftonce.ErrBadTicket,
	"raftonce.ErrForgotten":              raftonce.ErrForgotten,
	"raftstate.ErrCutOff":                raftstate.ErrCutOff,
	"raftstate.ErrKeyReused":             raftstate.ErrKeyReused,
	"raftstate.ErrRejected":              raftstate.ErrRejected,
	"raftwal.ErrClosed":                  raftwal.ErrClosed,
	"raftwal.ErrCorrupt":                 raftwal.ErrCorrupt,
	"raftwal.ErrKeyNotFound":             raftwal.ErrKeyNotFound,
	"raftwal.ErrLocked":                  raftwal.ErrLocked,
	"rafttest.ErrCrashed":                rafttest.ErrCrashed,
}

// docs/reference/errors.md lists every exported error of the library, and says correctly whether
// each one matches ErrNoEffect.
func TestDocumentedErrors(t *testing.T) {
	doc, err := os.ReadFile(filepath.Join(root, "docs", "reference", "errors.md"))
	if err != nil {
		t.Fatal(err)
	}
	documented := map[string]bool{}
	for _, row := range regexp.MustCompile("(?m)^\\| (`.*?`) \\|.*\\| (yes|no) \\|$").FindAllStringSubmatch(string(doc), -1) {
		for name := range strings.SplitSeq(row[1], ", ") {
			documented[strings.Trim(name, "`")] = row[2] == "yes"
		}
	}
	exported := exportedErrors(t)
	if got := slices.Sorted(maps.Keys(documented)); !slices.Equal(got, exported) {
		t.Errorf("the documented errors are %q,\nbut the exported ones are %q", got, exported)
	}
	for name, matches := range documented {
		err, ok := libraryErrors[name]
		// Raftmdb is another module, and cannot be imported here.
		if !ok && strings.HasPrefix(name, "raftmdb.") {
			continue
		}
		if !ok || errors.Is(err, raft.ErrNoEffect) != matches {
			t.Errorf("%s: %v, documented as matching ErrNoEffect: %v", name, err, matches)
		}
	}
}

// exportedErrors returns the errors that the packages of the library export, sorted.
func exportedErrors(t *testing.T) (names []string) {
	private := regexp.MustCompile(`^(internal|examples|bench|tools|testdata|testing/.*/.*|testing/[^r].*|\..+)$|/internal$`)
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && private.MatchString(path):
			return filepath.SkipDir
		case entry.IsDir() || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, filepath.FromSlash(path)), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		prefix := ""
		if file.Name.Name != "raft" {
			prefix = file.Name.Name + "."
		}
		for _, name := range packageNames(file) {
			if strings.HasPrefix(name, "Err") || ast.IsExported(name) && strings.HasSuffix(name, "Error") {
				names = append(names, prefix+name)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	slices.Sort(names)
	return names
}

// packageNames returns the variables and types that a file declares.
func packageNames(file *ast.File) (names []string) {
	for _, decl := range file.Decls {
		general, ok := decl.(*ast.GenDecl)
		if !ok {
			continue
		}
		for _, spec := range general.Specs {
			switch spec := spec.(type) {
			case *ast.TypeSpec:
				names = append(names, spec.Name.Name)
			case *ast.ValueSpec:
				for _, name := range spec.Names {
					names = append(names, name.Name)
				}
			}
		}
	}
	return names
}

// Refusals that have no exported error also match ErrNoEffect, and a wrapped error such as
// ErrNotVoter still matches.
func TestRefusalsHaveNoEffect(t *testing.T) {
	r := rafttest.MakeCluster(1, t, nil).Leader()
	conf := r.ReloadableConfig()
	conf.HeartbeatTimeout = -1
	soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	for name, err := range map[string]error{
		"a new server that is not there": r.AddServer(soon, "x", "x"),
		"a member's address given twice": r.AddVoter("x", r.Status().Address, 0, 0).Error(),
		"an outdated prevIndex":          r.AddVoter("x", "x", 1<<40, 0).Error(),
		"a transfer to nobody":           r.LeadershipTransfer().Error(),
		"a transfer to itself":           r.LeadershipTransferToServer(r.Status().ID, "").Error(),
		"a transfer to a stranger":       r.LeadershipTransferToServer("x", "x").Error(),
		"a restore of nothing":           r.Restore(nil, nil, 0),
		"a restore of another version":   r.Restore(&raft.SnapshotMeta{Version: 99}, strings.NewReader(""), 0),
		"a wrong setting":                r.ReloadConfig(conf),
	} {
		if !errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := r.AddNonvoter("x", "x", 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
	if err := r.LeadershipTransferToServer("x", "x").Error(); !errors.Is(err, raft.ErrNotVoter) || !errors.Is(err, raft.ErrNoEffect) {
		t.Errorf("a transfer to a non-voter: %v", err)
	}
}

// Services unwrap an error to its root cause, and compare that with ==.
func TestSentinelErrorsWrapNothing(t *testing.T) {
	for name, err := range libraryErrors {
		if cause := errors.Unwrap(err); cause != nil && name != "StoreError" {
			t.Errorf("%s unwraps to %q", name, cause)
		}
	}
}
