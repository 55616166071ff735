package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// buildPeer builds the benchmark program peers/<name>, and writes the executable to dir/<name>. If
// checkout is not empty, the source is peers/ours instead, built against the copy of this library
// in the directory checkout.
func buildPeer(ctx context.Context, dir, name, checkout string) (peer, error) {
	path, err := filepath.Abs(filepath.Join(dir, name))
	if err != nil {
		return peer{}, err
	}
	// Without -buildvcs=false every commit would change the hash of the program.
	source, args := name, []string{"build", "-buildvcs=false", "-o", path}
	switch {
	case checkout != "":
		if err := writeModFile(ctx, path, checkout); err != nil {
			return peer{}, fmt.Errorf("writing a go.mod for the checkout in %s: %w", checkout, err)
		}
		source, args = "ours", append(args, "-mod=mod", "-modfile", path+".mod")
	case name == "upstream":
		args = append(args, "-modfile", filepath.Join("..", "..", "upstream.mod"))
	case name == "dragonboat":
		args = append(args, "-tags", name)
	}
	if err := runGo(ctx, filepath.Join("peers", source), args...); err != nil {
		return peer{}, fmt.Errorf("building the peer %s: %w", name, err)
	}
	program, err := os.ReadFile(path)
	return peer{path, fmt.Sprintf("%.8x", sha256.Sum256(program))}, err
}

// writeModFile copies go.mod and go.sum to prefix.mod and prefix.sum. It then adds replace
// directives to prefix.mod, so that a build takes this library from the directory checkout.
func writeModFile(ctx context.Context, prefix, checkout string) error {
	for _, ext := range []string{".mod", ".sum"} {
		data, err := os.ReadFile("go" + ext)
		if err != nil {
			return err
		}
		if err := os.WriteFile(prefix+ext, data, 0o644); err != nil {
			return err
		}
	}
	args := []string{"mod", "edit"}
	for _, module := range []string{"", "/raftgrpc", "/raftmdb"} {
		args = append(args, "-replace", "github.com/hashicorp/raft"+module+"="+checkout+module)
	}
	return runGo(ctx, ".", append(args, prefix+".mod")...)
}

// runGo runs the go command in dir. If the command fails, the error includes its output.
func runGo(ctx context.Context, dir string, args ...string) error {
	cmd := exec.CommandContext(ctx, "go", args...)
	cmd.Dir, cmd.Env = dir, append(os.Environ(), "GOWORK=off")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}
