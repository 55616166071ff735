package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// errNotServed means that the module proxy does not have a module.
var errNotServed = errors.New("not served by the module proxy")

// A library is the Raft implementation that a module's tests get when they import
// hashicorp/raft.
type library struct {
	replacement string // right-hand side of a replace line
	helpers     string // the import path of the test helpers, such as MakeCluster
}

var hashicorpRaft = library{replacement: raftPath + " v1.7.3", helpers: raftPath}

func thisLibrary(root string) library {
	return library{replacement: root, helpers: raftPath + "/testing/rafttest"}
}

// workspace is the go.mod of an empty module that requires the module under test and selects the
// Raft library. The go command obeys only this file's replace lines, and ignores those of the
// required modules.
//
// The file pins go-metrics to v0.6.1, because raft-boltdb v2.3.1 does not build with v0.7.0.
const workspace = `module field

go 1.27.0

require (
	%[1]s %[2]s
	github.com/hashicorp/raft v1.7.3
)

replace (
	%[1]s => ./source
	github.com/hashicorp/raft => %[3]s
	github.com/hashicorp/go-metrics => github.com/hashicorp/go-metrics v0.6.1
)
`

// prepare creates a workspace in dir. It copies the module there, because some tests write
// into their source directory.
func prepare(ctx context.Context, dir string, m module, lib library) error {
	cached, err := download(ctx, dir, m)
	if err != nil {
		return err
	}
	source := filepath.Join(dir, "source")
	if err := os.CopyFS(source, os.DirFS(cached)); err != nil {
		return err
	}
	if err := importHelpers(source, lib.helpers); err != nil {
		return err
	}
	text := fmt.Sprintf(workspace, m.path, m.version, lib.replacement)
	return os.WriteFile(filepath.Join(dir, "go.mod"), []byte(text), 0o644)
}

// download returns the module's directory in the module cache. It fails if the module's
// licence is not the listed one, because authors sometimes change their licence.
func download(ctx context.Context, dir string, m module) (string, error) {
	out, err := goCommand(ctx, dir, "mod", "download", "-json", m.path+"@"+m.version)
	var got struct{ Dir, Error string }
	if json.Unmarshal(out, &got) != nil {
		return "", err
	}
	if got.Error != "" {
		return "", fmt.Errorf("%w: %s", errNotServed, got.Error)
	}
	text, err := os.ReadFile(filepath.Join(got.Dir, "LICENSE"))
	if err != nil {
		return "", err
	}
	if head := text[:min(len(text), 300)]; !bytes.Contains(head, []byte(m.licence)) {
		return "", fmt.Errorf("the file LICENSE of %s is not the %s", m.version, m.licence)
	}
	return got.Dir, nil
}

// goCommand runs the go command in dir and returns its standard output.
func goCommand(ctx context.Context, dir string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "GOWORK=off")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("go %s: %w\n%s", strings.Join(args, " "), err, stderr.Bytes())
	}
	return out, err
}
